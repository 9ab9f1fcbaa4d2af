#![allow(clippy::unwrap_used)]

use chancery_identity::id::SpiffeId;
use chancery_identity::key::PublicKey;
use chancery_identity::swarm::segment;
use chancery_identity::wit_svid::Confirmation;
use proptest::prelude::*;
use rcgen::{KeyPair, PublicKeyData};
use tonic::Code;

use super::*;

const NOW: i64 = 1_800_000_000;
const MINTER: Creator<'_> = Creator::Minter("spiffe://example.org/supervisor");

fn names(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn swarm() -> Swarm {
    Swarm {
        name: "s".into(),
        instance: 7,
        prefix: "/swarm/s".into(),
        kinds: [AuthorityKind::Wit, AuthorityKind::Wag]
            .map(i32::from)
            .into(),
        ttl: 60,
        lifetime: 600,
        depth: 3,
        audiences: names("a b c"),
        resources: names("a b c"),
        scopes: names("a b c"),
        ..Swarm::default()
    }
}

fn request() -> api::MintRequest {
    api::MintRequest {
        task: "t".into(),
        kinds: vec![api::Kind::Wit.into()],
        ..api::MintRequest::default()
    }
}

/// An identity that was minted by this plan.
fn member(plan: &Plan) -> Member {
    let id = format!("spiffe://example.org{}/{}", plan.path, segment([1; 16]));
    let key = KeyPair::generate().unwrap().subject_public_key_info();
    Member {
        id: SpiffeId::parse(&id).unwrap(),
        confirmation: Confirmation::of(PublicKey::from_spki_der(&key).unwrap()).unwrap(),
        membership: plan.membership.clone(),
        ttl: plan.credentials.ttl,
        is_bound: true,
    }
}

fn any_request() -> impl Strategy<Value = api::MintRequest> {
    let list = || {
        let values = proptest::sample::subsequence(names("a b c d"), 0..3);
        proptest::option::weighted(0.3, values.prop_map(|values| api::Names { values }))
    };
    (list(), list(), list(), 0..4_u32, 0..900_u32, 0..900_u32).prop_map(
        |(audiences, resources, scopes, depth, ttl, lifetime)| api::MintRequest {
            audiences,
            resources,
            scopes,
            depth,
            ttl,
            lifetime,
            ..request()
        },
    )
}

proptest! {
    #[test]
    fn mint_any_chain_of_children_never_gains_rights(
        steps in proptest::collection::vec((any_request(), 0..200_i64), 1..12),
    ) {
        let (swarm, mut now) = (swarm(), NOW);
        let mut parent: Option<Member> = None;
        for (request, later) in steps {
            now += later;
            let most = parent.as_ref().map_or_else(
                || of_template(&swarm, "", now),
                |p| Membership { depth: p.membership.depth - 1, ..p.membership.clone() },
            );
            let creator = parent.as_ref().map_or(MINTER, Creator::Parent);
            let Ok(plan) = mint(&swarm, creator, &request, now) else { continue };
            let got = &plan.membership;
            let is_part = |got: &[String], most: &[String]| got.iter().all(|n| most.contains(n));
            prop_assert!(is_part(&got.audiences, &most.audiences));
            prop_assert!(is_part(&got.resources, &most.resources));
            prop_assert!(is_part(&got.scopes, &most.scopes));
            prop_assert!((1..=most.depth).contains(&got.depth) && got.end <= most.end);
            let most_ttl = parent.as_ref().map_or(60, |parent| parent.ttl);
            prop_assert!((1..=most_ttl).contains(&plan.credentials.ttl));
            prop_assert!(now + plan.credentials.ttl <= got.end);
            parent = Some(member(&plan));
        }
    }
}

#[test]
fn mint_last_generation_is_denied() {
    let mut plan = mint(&swarm(), MINTER, &request(), NOW).unwrap();
    for depth in [2, 1] {
        plan = mint(&swarm(), Creator::Parent(&member(&plan)), &request(), NOW).unwrap();
        assert_eq!(plan.membership.depth, depth);
    }
    let error = mint(&swarm(), Creator::Parent(&member(&plan)), &request(), NOW).unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
}

#[test]
fn renew_after_template_was_narrowed_loses_rights() {
    let agent = member(&mint(&swarm(), MINTER, &request(), NOW).unwrap());
    let narrowed = Swarm {
        scopes: names("b z"),
        depth: 1,
        ..swarm()
    };
    let request = api::RenewRequest {
        kinds: vec![api::Kind::Wit.into()],
        ..api::RenewRequest::default()
    };
    let plan = renew(&narrowed, &agent, &request, NOW + 590).unwrap();
    assert_eq!(plan.membership.scopes, ["b"]);
    assert_eq!((plan.membership.depth, plan.membership.end), (1, NOW + 600));
    assert_eq!(plan.credentials.ttl, 10);
    assert!(renew(&narrowed, &agent, &request, NOW + 600).is_err());
    let recreated = Swarm {
        instance: 8,
        ..swarm()
    };
    assert!(renew(&recreated, &agent, &request, NOW).is_err());
}

#[test]
fn mint_token_needs_one_allowed_audience() {
    let with = |audience: &str| {
        let request = api::MintRequest {
            kinds: vec![api::Kind::Wag.into()],
            token_audience: audience.into(),
            ..request()
        };
        mint(&swarm(), MINTER, &request, NOW).map_err(|status| status.code())
    };
    assert_eq!(with("").unwrap_err(), Code::InvalidArgument);
    assert_eq!(with("z").unwrap_err(), Code::PermissionDenied);
    let plan = with("b").unwrap();
    assert_eq!(plan.credentials.audience, "b");
    assert_eq!(plan.membership.end, NOW + 60, "it cannot be renewed");
}
