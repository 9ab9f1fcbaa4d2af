use std::sync::atomic::{AtomicUsize, Ordering};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::proxy::Proxy;
use chancery_client::seen::EntryVersion;
use chancery_identity::bundle::{JwtAuthority, X509Authority};
use chancery_identity::id::SpiffeId;
use chancery_identity::jwt_svid::{JwtAlgorithm, assemble};
use chancery_identity::key::PublicKey;
use chancery_identity::{jws, wit_svid};
use proptest::prelude::*;
use rcgen::{CertificateParams, CertifiedIssuer, KeyPair, PublicKeyData as _};
use tokio::sync::watch;

use super::*;
use crate::workload::testing::Host;

const OWN: &str = "spiffe://example.org/a";
const OTHER: &str = "spiffe://example.org/b";
const NOW: i64 = 1_800_000_000;
const VALID: (i64, i64) = (NOW - 10, NOW + 100);

/// Signs all kinds of SVIDs with one key.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    key_id: &'static str,
}

fn params((start, end): (i64, i64)) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = time::OffsetDateTime::from_unix_timestamp(start).unwrap();
    params.not_after = time::OffsetDateTime::from_unix_timestamp(end).unwrap();
    params
}

fn key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}

fn public(key: &KeyPair) -> PublicKey {
    PublicKey::from_spki_der(&key.subject_public_key_info()).unwrap()
}

impl Authority {
    fn new(key_id: &'static str) -> Self {
        let issuer = CertifiedIssuer::self_signed(CertificateParams::default(), key()).unwrap();
        Self { issuer, key_id }
    }

    /// A snapshot with the entry `a` that trusts this authority.
    fn snapshot(&self) -> Snapshot {
        let mut snapshot =
            Snapshot::clone(&Host::default().entry("a", &["unix:uid:1"], "").snapshot());
        let bundle = Arc::make_mut(&mut snapshot.bundle);
        let key = self.issuer.key().subject_public_key_info();
        bundle
            .x509_authorities
            .push(X509Authority::new(self.issuer.der().to_vec(), false).unwrap());
        bundle.jwt_authorities =
            vec![JwtAuthority::new(&key, self.key_id.into(), 0, false).unwrap()];
        bundle.wit_authorities.clone_from(&bundle.jwt_authorities);
        snapshot
    }

    /// With an unknown critical extension, as a CredentialComposer plugin may add it.
    fn x509(&self, id: &str, key: &KeyPair, lifetime: (i64, i64)) -> Vec<Vec<u8>> {
        let mut params = params(lifetime);
        params.subject_alt_names = vec![rcgen::SanType::URI(id.try_into().unwrap())];
        let mut extension = rcgen::CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        extension.set_criticality(true);
        params.custom_extensions.push(extension);
        vec![params.signed_by(key, &self.issuer).unwrap().der().to_vec()]
    }

    fn jwt(&self, id: &str, (start, end): (i64, i64)) -> String {
        let claims = serde_json::json!({"sub": id, "aud": "composed", "iat": start, "exp": end});
        let header = jws::header("JWT", JwtAlgorithm::Es256, self.key_id);
        self.sign(&format!(
            "{header}.{}",
            URL_SAFE_NO_PAD.encode(claims.to_string())
        ))
    }

    fn wit(&self, id: &str, key: &KeyPair, (issued_at, expires_at): (i64, i64)) -> String {
        let claims = wit_svid::Claims {
            subject: SpiffeId::parse(id).unwrap(),
            confirmation: wit_svid::Confirmation::of(public(key)).unwrap(),
            issued_at,
            expires_at,
            issuer: None,
            token_id: None,
            swarm: None,
        };
        let header = jws::header("wit+jwt", JwtAlgorithm::Es256, self.key_id);
        self.sign(&claims.signing_input(&header).unwrap())
    }

    fn sign(&self, input: &str) -> String {
        let der = self.issuer.key().serialize_der();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &der).unwrap();
        #[allow(
            clippy::disallowed_methods,
            reason = "aws-lc-rs ignores this generator"
        )]
        let signature = key.sign(&aws_lc_rs::rand::SystemRandom::new(), input.as_bytes());
        assemble(input, signature.unwrap().as_ref())
    }
}

/// An agent's SVID that arrived at [`NOW`].
fn own_svid(lifetime: (i64, i64)) -> Svid {
    Svid {
        id: OWN.into(),
        chain: Authority::new("own").x509(OWN, &key(), lifetime),
        key: Vec::new().into(),
        issued_at: NOW,
        expires_at: lifetime.1,
    }
}

fn clock() -> Clock {
    Clock::new(NOW, &own_svid(VALID), &Arc::new(ServerClock::new(NOW)), 0)
}

fn rules(snapshot: &Snapshot) -> Rules<'_> {
    Rules {
        entry: &snapshot.identities["a"].entry,
        bundle: &snapshot.bundle,
        clock: clock(),
    }
}

#[test]
fn rules_each_kind_of_svid_with_a_flaw_names_it() {
    let (trusted, revoked, key) = (Authority::new("trusted"), Authority::new("revoked"), key());
    let (snapshot, public) = (trusted.snapshot(), public(&key));
    let rules = rules(&snapshot);
    for (authority, id, lifetime, expected) in [
        (&trusted, OWN, VALID, Ok(VALID.1)),
        (&trusted, OTHER, VALID, Err(Flaw::OtherVersion)),
        (&revoked, OWN, VALID, Err(Flaw::UnknownAuthority)),
        (&trusted, OWN, (NOW - 100, NOW), Err(Flaw::Expired)),
        (&trusted, OWN, (NOW + 40, NOW + 100), Err(Flaw::NotYetValid)),
    ] {
        let origin = rules.x509(&authority.x509(id, &key, lifetime), public.spki_der(), None);
        assert_eq!(origin.map(|origin| origin.not_after), expected);
        assert_eq!(rules.jwt(&authority.jwt(id, lifetime)), expected);
        assert_eq!(
            rules
                .wit(&authority.wit(id, &key, lifetime), &public)
                .map(|valid| valid.end),
            expected
        );
    }
}

#[test]
fn rules_other_key_version_or_signature_is_refused() {
    let (trusted, forger, own) = (Authority::new("k"), Authority::new("k"), key());
    let (snapshot, public) = (trusted.snapshot(), public(&own));
    let rules = rules(&snapshot);
    let x509 = |key, version| {
        rules
            .x509(
                &trusted.x509(OWN, key, VALID),
                public.spki_der(),
                Some(version),
            )
            .err()
    };
    let other = key();
    assert_eq!(x509(&own, rules.entry.version()), None);
    assert_eq!(
        x509(&own, EntryVersion::new(1, 1)),
        Some(Flaw::OtherVersion)
    );
    assert_eq!(x509(&other, rules.entry.version()), Some(Flaw::OtherKey));
    assert_eq!(
        rules
            .wit(&trusted.wit(OWN, &other, VALID), &public)
            .map(|valid| valid.end),
        Err(Flaw::OtherKey)
    );
    for result in [
        rules.jwt(&forger.jwt(OWN, VALID)),
        rules
            .wit(&forger.wit(OWN, &own, VALID), &public)
            .map(|valid| valid.end),
        rules.jwt("x"),
        rules.wit("x", &public).map(|valid| valid.end),
    ] {
        assert!(matches!(result, Err(Flaw::Invalid(_))), "{result:?}");
    }
}

#[test]
fn x509_below_an_intermediate_ends_with_it() {
    let (root, own) = (Authority::new("root"), key());
    let intermediate = Authority {
        issuer: CertifiedIssuer::signed_by(params((0, NOW + 5)), key(), &root.issuer).unwrap(),
        key_id: "",
    };
    let (snapshot, spki) = (root.snapshot(), own.subject_public_key_info());
    let end = |chain: &[Vec<u8>]| {
        rules(&snapshot)
            .x509(chain, &spki, None)
            .map(|o| o.not_after)
    };
    let mut chain = intermediate.x509(OWN, &own, VALID);
    assert_eq!(end(&chain), Err(Flaw::UnknownAuthority));
    chain.push(intermediate.issuer.der().to_vec());
    assert_eq!(end(&chain), Ok(NOW + 5));
}

#[test]
fn rules_svid_from_the_future_is_accepted_only_while_no_node_agrees_with_the_host() {
    let authority = Authority::new("k");
    let snapshot = authority.snapshot();
    let later = (NOW + 600, NOW + 900);
    let servers = Arc::new(ServerClock::new(NOW));
    for (case, own, lifetime, rejections, expected) in [
        ("another node may be right", later, later, 0, false),
        ("the agent's own SVID was on time", VALID, later, 2, false),
        ("all nodes are ahead", later, later, 2, true),
        ("that is remembered", later, later, 0, true),
        ("a node agrees with the host", later, VALID, 0, true),
        ("so the other one is wrong", later, later, 0, false),
    ] {
        let rules = Rules {
            clock: Clock::new(NOW, &own_svid(own), &servers, rejections),
            ..rules(&snapshot)
        };
        assert_eq!(
            rules.jwt(&authority.jwt(OWN, lifetime)).is_ok(),
            expected,
            "{case}"
        );
    }
}

#[test]
fn rules_expired_token_is_accepted_only_while_no_node_agrees_with_the_host() {
    let authority = Authority::new("k");
    let snapshot = authority.snapshot();
    let earlier = (NOW - 600, NOW - 300);
    let servers = Arc::new(ServerClock::new(NOW));
    for (case, lifetime, rejections, expected) in [
        ("another node may be right", earlier, 1, false),
        ("all nodes are behind", earlier, 2, true),
        (
            "a long lifetime shows nothing",
            (NOW - 600, NOW + 600),
            0,
            true,
        ),
        ("so that is remembered", earlier, 0, true),
        ("a node agrees with the host", VALID, 0, true),
        ("so the other one is wrong", earlier, 0, false),
    ] {
        let rules = Rules {
            clock: Clock::new(NOW, &own_svid(VALID), &servers, rejections),
            ..rules(&snapshot)
        };
        let token = authority.jwt(OWN, lifetime);
        assert_eq!(rules.jwt(&token).is_ok(), expected, "{case}");
    }
}

#[test]
fn rules_after_the_clock_was_set_back_accept_new_svids() {
    let authority = Authority::new("k");
    let snapshot = authority.snapshot();
    let own = Svid {
        issued_at: NOW - 600,
        ..own_svid((NOW - 610, NOW + 900))
    };
    let rules = Rules {
        clock: Clock::new(NOW - 60, &own, &Arc::new(ServerClock::new(NOW)), 0),
        ..rules(&snapshot)
    };
    assert_eq!(rules.jwt(&authority.jwt(OWN, VALID)), Ok(VALID.1));
}

#[test]
fn check_renewal_unusable_svid_does_not_replace_a_valid_one() {
    let (authority, own, other) = (Authority::new("k"), key(), key());
    let csr = chancery_client::credentials::csr(&own).unwrap();
    let check = |id, key, lifetime| {
        check_renewal(
            &own_svid(VALID),
            &csr,
            &authority.x509(id, key, lifetime),
            &clock(),
        )
    };
    assert_eq!(check(OWN, &own, VALID), Ok(()));
    assert_eq!(check(OWN, &own, (0, NOW)), Err(Flaw::Expired));
    assert_eq!(check(OWN, &other, VALID), Err(Flaw::OtherKey));
    assert_eq!(
        check(OWN, &own, (NOW + 300, NOW + 900)),
        Err(Flaw::NotYetValid)
    );
    assert!(check(OTHER, &own, VALID).is_err());
}

proptest! {
    #[test]
    fn x509_changed_byte_is_refused(at: prop::sample::Index, bits in 1..=255_u8) {
        let (authority, key) = (Authority::new("k"), key());
        let mut chain = authority.x509(OWN, &key, VALID);
        *at.get_mut(&mut chain[0]) ^= bits;
        let snapshot = authority.snapshot();
        prop_assert!(rules(&snapshot).x509(&chain, &key.subject_public_key_info(), None).is_err());
    }
}

/// Requests a JWT-SVID from three nodes, which return `tokens` in turn. The agent receives `update` a moment
/// after the first one. Returns the result and the number of calls.
async fn request(
    snapshot: Snapshot,
    update: Snapshot,
    tokens: &[String],
) -> (Result<i64, Failure>, usize) {
    request_with_update_after(UPDATE_WAIT / 2, snapshot, update, tokens).await
}

/// A node hangs instead of returning an empty token.
async fn request_with_update_after(
    delay: Duration,
    snapshot: Snapshot,
    update: Snapshot,
    tokens: &[String],
) -> (Result<i64, Failure>, usize) {
    let entries = [Arc::clone(&snapshot.identities["a"].entry)];
    let published = watch::Sender::new(Some(Arc::new(snapshot)));
    // The channels connect at their first use, which never happens.
    let nodes = (1..=3).map(|port| format!("127.0.0.1:{port}")).collect();
    let requester = Requester {
        servers: Arc::new(Servers::new(nodes, None, Proxy::default()).unwrap()),
        snapshots: published.subscribe(),
        server_clock: Arc::new(ServerClock::new(environment::now())),
        own_svid: Box::new(|| own_svid((0, 1))),
    };
    let calls = AtomicUsize::new(0);
    let ask = |_, seen| {
        assert_eq!(seen, 1);
        let token = &tokens[calls.fetch_add(1, Ordering::Relaxed) % tokens.len()];
        async move {
            if token.is_empty() {
                std::future::pending::<()>().await;
            }
            Ok(vec![Ok(token)])
        }
    };
    let arrives = async {
        tokio::time::sleep(delay).await;
        published.send_replace(Some(Arc::new(update)));
    };
    let call = requester.request(&entries, ask, |rules, token| rules.jwt(token));
    let (results, ()) = tokio::join!(call, arrives);
    (results.unwrap().remove(0), calls.into_inner())
}

fn current() -> (i64, i64) {
    (environment::now(), environment::now() + 300)
}

#[tokio::test(start_paused = true)]
async fn request_unusable_svids_asks_other_nodes() {
    let (trusted, revoked) = (Authority::new("trusted"), Authority::new("revoked"));
    let tokens = [
        revoked.jwt(OWN, current()),
        trusted.jwt(OTHER, current()),
        trusted.jwt(OWN, current()),
    ];
    let answer = request(trusted.snapshot(), trusted.snapshot(), &tokens).await;
    assert!(matches!(answer, (Ok(_), 3)), "{answer:?}");
    let answer = request(trusted.snapshot(), trusted.snapshot(), &tokens[..1]).await;
    assert!(
        matches!(
            answer,
            (Err(Failure::Unusable(Flaw::UnknownAuthority)), 3..)
        ),
        "{answer:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn request_bundle_arrives_a_moment_later_accepts_the_svid() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let answer = request(old.snapshot(), new.snapshot(), &[new.jwt(OWN, current())]).await;
    assert!(matches!(answer, (Ok(_), 1)), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn request_node_has_a_newer_entry_asks_no_other_node() {
    let authority = Authority::new("k");
    let mut update = authority.snapshot();
    Arc::make_mut(&mut update.identities.get_mut("a").unwrap().entry).spiffe_id = OTHER.into();
    let answer = request(
        authority.snapshot(),
        update,
        &[authority.jwt(OTHER, current())],
    )
    .await;
    assert!(
        matches!(answer, (Err(Failure::EntryChanged), 1)),
        "{answer:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn request_update_arrives_while_a_node_hangs_ends_at_once() {
    let authority = Authority::new("k");
    let mut update = authority.snapshot();
    Arc::make_mut(&mut update.identities.get_mut("a").unwrap().entry).spiffe_id = OTHER.into();
    let mut tokens = vec![authority.jwt(OTHER, current()); 9];
    tokens[2].clear();
    let (began, delay) = (Instant::now(), Duration::from_secs(8));
    let (answer, _) = request_with_update_after(delay, authority.snapshot(), update, &tokens).await;
    assert!(matches!(answer, Err(Failure::EntryChanged)), "{answer:?}");
    assert_eq!(began.elapsed(), delay);
}
