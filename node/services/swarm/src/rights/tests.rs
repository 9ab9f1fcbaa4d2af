#![allow(clippy::unwrap_used)]

use chancery_identity::id::SpiffeId;
use chancery_identity::swarm::segment;
use chancery_raft_store::model::SwarmUsers;
use proptest::prelude::*;
use tonic::Code;

use super::*;

const NOW: i64 = 1_800_000_000;
const MINTER: Creator<'_> = Creator::Minter("spiffe://example.org/supervisor", None);
const ISSUER: &str = "https://oidc.test/oauth/s";

fn at(now: i64) -> Server<'static> {
    Server {
        now,
        access_issuer: Some(ISSUER),
        issued: &AuthorityKind::ALL,
    }
}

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
    Member {
        id: SpiffeId::parse(&id).unwrap(),
        user: plan.user.clone(),
        membership: plan.membership.clone(),
        ttl: plan.credentials.ttl,
        has_unbound_proof: false,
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
                || of_template(&swarm, "", false, now),
                |p| Membership { depth: p.membership.depth - 1, ..p.membership.clone() },
            );
            let creator = parent.as_ref().map_or(MINTER, Creator::Parent);
            let Ok(plan) = mint(&swarm, creator, &request, at(now)) else { continue };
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
    let mut plan = mint(&swarm(), MINTER, &request(), at(NOW)).unwrap();
    for depth in [2, 1] {
        plan = mint(
            &swarm(),
            Creator::Parent(&member(&plan)),
            &request(),
            at(NOW),
        )
        .unwrap();
        assert_eq!(plan.membership.depth, depth);
    }
    let error = mint(
        &swarm(),
        Creator::Parent(&member(&plan)),
        &request(),
        at(NOW),
    )
    .unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
}

#[test]
fn renew_after_template_was_narrowed_loses_rights() {
    let agent = member(&mint(&swarm(), MINTER, &request(), at(NOW)).unwrap());
    let narrowed = Swarm {
        scopes: names("b z"),
        depth: 1,
        ..swarm()
    };
    let request = api::RenewRequest {
        kinds: vec![api::Kind::Wit.into()],
        ..api::RenewRequest::default()
    };
    let plan = renew(&narrowed, &agent, &request, at(NOW + 590)).unwrap();
    assert_eq!(plan.membership.scopes, ["b"]);
    assert_eq!((plan.membership.depth, plan.membership.end), (1, NOW + 600));
    assert_eq!(plan.credentials.ttl, 10);
    assert!(renew(&narrowed, &agent, &request, at(NOW + 600)).is_err());
    let recreated = Swarm {
        instance: 8,
        ..swarm()
    };
    assert!(renew(&recreated, &agent, &request, at(NOW)).is_err());
}

#[test]
fn mint_token_needs_one_allowed_audience() {
    let with = |audience: &str| {
        let request = api::MintRequest {
            kinds: vec![api::Kind::Wag.into()],
            token_audience: audience.into(),
            ..request()
        };
        mint(&swarm(), MINTER, &request, at(NOW)).map_err(|status| status.code())
    };
    assert_eq!(with("").unwrap_err(), Code::InvalidArgument);
    assert_eq!(with("z").unwrap_err(), Code::PermissionDenied);
    let plan = with("b").unwrap();
    assert_eq!(plan.credentials.audience, "b");
    assert_eq!(plan.membership.end, NOW + 60, "it cannot be renewed");
}

/// The scope `c` needs a user, although both lists have it.
fn swarm_with_users() -> Swarm {
    Swarm {
        kinds: AuthorityKind::ALL.map(i32::from).into(),
        users: Some(SwarmUsers {
            claim: Default::default(),
            issuer: "https://id.test".into(),
            audience: "agents".into(),
            scopes: names("c d"),
        }),
        ..swarm()
    }
}

fn token(scopes: Vec<String>, expires_at: i64) -> UserToken {
    let user = User {
        iss: "https://id.test".into(),
        sub: "alice".into(),
        jti: None,
    };
    UserToken {
        issued_at: Default::default(),
        user,
        scopes,
        expires_at,
    }
}

proptest! {
    #[test]
    fn mint_with_user_gets_intersection_and_ends_with_token(
        request in any_request(),
        scopes in proptest::sample::subsequence(names("a b c d e"), 0..5),
        seconds in 1..900_i64,
    ) {
        let (swarm, token) = (swarm_with_users(), token(scopes, NOW + seconds));
        let Ok(plan) = mint(&swarm, Creator::Minter("m", Some(&token)), &request, at(NOW)) else { return Ok(()) };
        let mut expected = names("a b c d");
        expected.retain(|scope| token.scopes.contains(scope) && request.scopes.as_ref().is_none_or(|own| own.values.contains(scope)));
        prop_assert_eq!(&plan.membership.scopes, &expected);
        prop_assert!(plan.membership.end <= token.expires_at);
        if let Ok(child) = mint(&swarm, Creator::Parent(&member(&plan)), &self::request(), at(NOW)) {
            prop_assert_eq!((child.user, child.generation, child.membership.scopes), (Some(token.user), 2, expected));
            prop_assert!(child.membership.end <= token.expires_at);
        }
    }
}

#[test]
fn mint_without_user_gets_no_reserved_scope() {
    let plan = mint(&swarm_with_users(), MINTER, &request(), at(NOW)).unwrap();
    assert_eq!(plan.membership.scopes, ["a", "b"]);
    let request = api::MintRequest {
        scopes: Some(api::Names { values: names("c") }),
        ..request()
    };
    let error = mint(&swarm_with_users(), MINTER, &request, at(NOW)).unwrap_err();
    assert!(error.message().contains("act for a user"), "{error}");
}

#[test]
fn renew_after_scope_was_reserved_or_provider_replaced_loses_it() {
    let request = api::RenewRequest {
        kinds: vec![api::Kind::Wit.into()],
        ..api::RenewRequest::default()
    };
    let alone = member(&mint(&swarm(), MINTER, &self::request(), at(NOW)).unwrap());
    let plan = renew(&swarm_with_users(), &alone, &request, at(NOW)).unwrap();
    assert_eq!(plan.membership.scopes, ["a", "b"]);

    let token = token(names("a"), NOW + 60);
    let plan = mint(
        &swarm_with_users(),
        Creator::Minter("m", Some(&token)),
        &self::request(),
        at(NOW),
    )
    .unwrap();
    assert!(renew(&swarm_with_users(), &member(&plan), &request, at(NOW)).is_ok());
    let error = renew(&swarm(), &member(&plan), &request, at(NOW)).unwrap_err();
    assert!(error.message().contains("no longer accepts"), "{error}");
    let with_foreign_path = Member {
        user: plan.user,
        ..alone
    };
    assert!(renew(&swarm_with_users(), &with_foreign_path, &request, at(NOW)).is_err());
}

#[test]
fn mint_kind_that_is_off_names_the_setting() {
    let server = Server {
        access_issuer: None,
        issued: &[AuthorityKind::Wit, AuthorityKind::Wag, AuthorityKind::X509],
        ..at(NOW)
    };
    let endpoint = format!("{ISSUER}/token");
    for (kind, audience, text) in [
        (api::Kind::Access, "", "set issuance.enable_access_tokens"),
        (api::Kind::Wag, ISSUER, "set issuance.enable_access_tokens"),
        (api::Kind::Wag, &endpoint, "`chancery swarm update s -kind`"),
        (api::Kind::Jwt, "a", "remove issuance.disable_jwt_svids"),
        (api::Kind::Wag, "https://oidc.test/oauth/s2", "template"),
        (api::Kind::X509, "", "template"),
    ] {
        let request = api::MintRequest {
            kinds: vec![kind.into()],
            token_audience: audience.into(),
            ..request()
        };
        let status = mint(&swarm(), MINTER, &request, server).unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(status.message().contains(text), "{status}");
    }
}

#[test]
fn mint_own_issuer_is_audience_of_wags_but_not_of_jwt_svids() {
    let with = |swarm: &Swarm, kinds: &[api::Kind], audience: &str| {
        let request = api::MintRequest {
            kinds: kinds.iter().map(|kind| i32::from(*kind)).collect(),
            token_audience: audience.into(),
            ..request()
        };
        let plan = mint(swarm, MINTER, &request, at(NOW));
        plan.map(|plan| plan.credentials.is_for_own_issuer)
            .map_err(|status| status.code())
    };
    let (swarm, wag, denied) = (
        swarm_with_users(),
        [api::Kind::Wag],
        Err(Code::PermissionDenied),
    );
    assert_eq!(with(&swarm, &wag, ISSUER), Ok(true));
    assert_eq!(with(&swarm, &wag, &format!("{ISSUER}/token")), Ok(true));
    assert_eq!(with(&swarm, &wag, "a"), Ok(false));
    assert_eq!(with(&swarm, &wag, &format!("{ISSUER}2")), denied);
    assert_eq!(
        with(&swarm, &[api::Kind::Jwt, api::Kind::Wag], ISSUER),
        denied
    );
    assert_eq!(
        with(&self::swarm(), &wag, ISSUER),
        denied,
        "the template has no access tokens"
    );
}

fn renewal() -> api::RenewRequest {
    api::RenewRequest {
        kinds: vec![api::Kind::Wit.into()],
        ..api::RenewRequest::default()
    }
}

/// An agent of the minter `m` whose user's token has the scopes `a b` and lasts 20 s.
fn agent_of_user(request: &api::MintRequest) -> Member {
    let token = token(names("a b"), NOW + 20);
    let creator = Creator::Minter("m", Some(&token));
    member(&mint(&swarm_with_users(), creator, request, at(NOW)).unwrap())
}

proptest! {
    #[test]
    fn extend_any_chain_keeps_the_scopes_and_ends_with_the_longest_token(
        lifetime in 0..900_u32,
        ttl in 0..90_u32,
        is_child: bool,
        steps in proptest::collection::vec(
            (proptest::sample::subsequence(names("a b c"), 1..=3), 1..900_i64, 0..200_i64, any::<bool>()),
            1..12,
        ),
    ) {
        let (swarm, mut now) = (swarm_with_users(), NOW);
        let mut agent = agent_of_user(&api::MintRequest { lifetime, ttl, ..request() });
        if is_child {
            agent = member(&mint(&swarm, Creator::Parent(&agent), &request(), at(now)).unwrap());
        }
        let last = NOW + at_most(lifetime, 600);
        for (scopes, seconds, later, renews_first) in steps {
            now += later.min(agent.membership.end - now - 1);
            if renews_first {
                let plan = renew(&swarm, &agent, &renewal(), at(now)).unwrap();
                prop_assert_eq!(plan.membership.end, agent.membership.end);
                (agent.membership, agent.ttl) = (plan.membership, plan.credentials.ttl);
            }
            let token = token(scopes, now + seconds);
            let has_all = agent.membership.scopes.iter().all(|scope| token.scopes.contains(scope));
            let extended = extend(&swarm, &agent, "m", &token, &renewal(), at(now));
            let is_at_limit = agent.membership.end == last && token.expires_at > last;
            prop_assert_eq!(extended.is_ok(), has_all && !is_at_limit);
            let Ok(plan) = extended else { continue };
            let end = last.min(token.expires_at).max(agent.membership.end);
            let expected = Membership { end, ..agent.membership.clone() };
            prop_assert_eq!(&plan.membership, &expected);
            prop_assert_eq!(plan.credentials.ttl, at_most(ttl, 60).min(end - now));
            (agent.membership, agent.ttl) = (plan.membership, plan.credentials.ttl);
        }
    }
}

#[test]
fn extend_other_minter_user_or_ended_agent_is_denied() {
    let (swarm, agent) = (swarm_with_users(), agent_of_user(&request()));
    let fresh = token(names("a"), NOW + 300);
    let check = |swarm: &Swarm, agent: &Member, minter: &str, token: &UserToken, now, why: &str| {
        let error = extend(swarm, agent, minter, token, &renewal(), at(now)).unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "{error}");
        assert!(error.message().contains(why), "{error}");
    };
    check(&swarm, &agent, "other", &fresh, NOW, "another minter");
    check(&swarm, &agent, "m", &fresh, NOW + 20, "has ended");
    let mut other = fresh.clone();
    other.user.sub = "bob".into();
    check(&swarm, &agent, "m", &other, NOW, "not of the user");
    let mut other = fresh.clone();
    other.user.iss = "https://other.test".into();
    check(&swarm, &agent, "m", &other, NOW, "not of the user");

    let alone = member(&mint(&swarm, Creator::Minter("m", None), &request(), at(NOW)).unwrap());
    check(&swarm, &alone, "m", &fresh, NOW, "no user");
    let mut older = agent.clone();
    older.membership.extension = None;
    check(&swarm, &older, "m", &fresh, NOW, "older server");
    let shortened = Swarm {
        lifetime: 10,
        ..swarm.clone()
    };
    check(&shortened, &agent, "m", &fresh, NOW + 10, "has ended");
}
