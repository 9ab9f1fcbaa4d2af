#![allow(clippy::unwrap_used)]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_transport::testing::TestCa;
use serde_json::Value;

use super::*;

/// Time at which the certificates of the test vectors are valid.
const NOW: i64 = 1_800_000_000;

fn vectors() -> Value {
    serde_json::from_slice(&std::fs::read("../../tests/vectors/x509pop.json").unwrap()).unwrap()
}

fn der(value: &Value) -> Vec<u8> {
    STANDARD.decode(value.as_str().unwrap()).unwrap()
}

fn settings() -> Settings {
    Settings {
        agent_path_template: None,
        max_intermediates: 4,
        max_rsa_key_size: 8_192,
        verify_client_ip: false,
    }
}

fn domain() -> TrustDomain {
    TrustDomain::parse("example.org").unwrap()
}

/// The test vector with this name.
fn case(vectors: &Value, list: &str, name: &str) -> Value {
    let cases = vectors[list].as_array().unwrap();
    cases.iter().find(|c| c["name"] == name).unwrap().clone()
}

fn external(roots: &Value) -> Roots {
    let roots = roots
        .as_array()
        .unwrap()
        .iter()
        .map(|r| Certificate::parse(&der(r)).unwrap());
    Roots::External(Arc::new(roots.collect()))
}

fn payload(certificates: &[&Value]) -> Vec<u8> {
    serde_json::json!({ "certificates": certificates })
        .to_string()
        .into_bytes()
}

/// Authorities in this node's state, and those after it has read the latest state.
#[derive(Default)]
struct Authorities {
    known: Mutex<KnownCas>,
    /// `None` without a quorum.
    decided: Option<KnownCas>,
    asked: std::sync::atomic::AtomicUsize,
}

#[async_trait]
impl OwnAuthorities for Authorities {
    async fn check_locks(&self, _: &str, _: i64) -> Result<(), Status> {
        Ok(())
    }

    fn known(&self) -> KnownCas {
        self.known.lock().unwrap().clone()
    }

    async fn ensure_latest(&self) -> Result<(), Status> {
        self.asked.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        let decided = self.decided.clone();
        *self.known.lock().unwrap() = decided.ok_or_else(|| Status::unavailable("no quorum"))?;
        Ok(())
    }
}

/// A downstream cluster of `root`, whose authorities are `own`.
fn knows(root: &TestCa, own: &[&TestCa]) -> KnownCas {
    KnownCas {
        roots: vec![root.root()],
        own: own.iter().map(|ca| ca.root()).collect(),
    }
}

/// A node with an X.509-SVID and its key.
struct Holder {
    chain: Vec<Vec<u8>>,
    key: aws_lc_rs::signature::EcdsaKeyPair,
}

impl Holder {
    /// A node with an SVID that `ca` signed, and the certificates of `cas`.
    fn below(ca: &TestCa, cas: &[&TestCa]) -> Self {
        let leaf = ca.leaf("spiffe://example.org/exchange/node", 1);
        let mut chain = vec![leaf.certificate.to_vec()];
        chain.extend(cas.iter().map(|ca| ca.root()));
        let signing = &aws_lc_rs::signature::ECDSA_P256_SHA256_FIXED_SIGNING;
        let key = aws_lc_rs::signature::EcdsaKeyPair::from_pkcs8(signing, leaf.key.secret_der());
        Self {
            chain,
            key: key.unwrap(),
        }
    }

    fn payload(&self) -> Vec<u8> {
        let chain = self.chain.iter().map(|der| STANDARD.encode(der));
        let chain: Vec<_> = chain.map(Value::String).collect();
        payload(&chain.iter().collect::<Vec<_>>())
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the agent's entropy, not the server's"
    )]
    fn prove(&self, challenge: &[u8]) -> Vec<u8> {
        let challenge: Value = serde_json::from_slice(challenge).unwrap();
        let mut message = der(&challenge["ecdsa_signature"]["nonce"]);
        message.extend([9; proof::NONCE_BYTES]);
        let random = aws_lc_rs::rand::SystemRandom::new();
        let signature = self.key.sign(&random, &message).unwrap();
        let (r, s) = signature.as_ref().split_at(32);
        let signature = serde_json::json!({
            "nonce": STANDARD.encode([9; proof::NONCE_BYTES]),
            "r": STANDARD.encode(r),
            "s": STANDARD.encode(s),
        });
        serde_json::json!({ "ecdsa_signature": signature })
            .to_string()
            .into_bytes()
    }
}

/// An agent with a valid response. Meanwhile the node's authorities change to these.
struct Proves<'a>(&'a Holder, Arc<Authorities>, Option<KnownCas>);

#[async_trait]
impl Challenger for Proves<'_> {
    async fn challenge(&mut self, challenge: Vec<u8>) -> Result<Vec<u8>, Status> {
        if let Some(meanwhile) = self.2.take() {
            *self.1.known.lock().unwrap() = meanwhile;
        }
        Ok(self.0.prove(&challenge))
    }
}

/// Result of a valid attestation at a node with the authorities `known`, which change to
/// `meanwhile` during the challenge, and to `decided` after a read of the latest state; and the
/// number of such reads.
async fn proved(
    holder: &Holder,
    known: KnownCas,
    meanwhile: Option<KnownCas>,
    decided: Option<KnownCas>,
) -> (Result<String, (Code, String)>, usize) {
    let authorities = Arc::new(Authorities {
        known: Mutex::new(known),
        decided,
        ..Authorities::default()
    });
    let roots = Roots::Spiffe {
        authorities: authorities.clone(),
        prefix: "/exchange/".into(),
    };
    let method = X509Pop::new(domain(), roots, settings());
    let node = Node {
        address: None,
        now: NOW,
    };
    let mut rounds = Proves(holder, authorities.clone(), meanwhile);
    let result = match method.attest(holder.payload(), node, &mut rounds).await {
        Ok(attestation) => Ok(attestation.id.path().to_owned()),
        Err(error) => {
            let status = error.into_status(NAME);
            Err((status.code(), status.message().to_owned()))
        }
    };
    let asked = authorities.asked.load(std::sync::atomic::Ordering::SeqCst);
    (result, asked)
}

#[tokio::test]
async fn attest_with_outdated_state_reads_the_latest_before_it_refuses() {
    let (root, other) = (TestCa::new("example.org"), TestCa::new("example.org"));
    let holder = Holder::below(&root, &[]);
    let (own, foreign) = (|| knows(&root, &[]), || knows(&other, &[]));
    let attested = Ok("/spire/agent/x509pop/node".to_owned());
    assert_eq!(
        proved(&holder, own(), None, None).await,
        (attested.clone(), 0)
    );
    assert_eq!(
        proved(&holder, foreign(), None, Some(own())).await,
        (attested, 1)
    );
    let (result, asked) = proved(&holder, foreign(), None, Some(foreign())).await;
    let (code, text) = result.unwrap_err();
    assert_eq!((code, asked), (Code::PermissionDenied, 1));
    assert!(
        text.starts_with("nodeattestor(x509pop): certificate verification failed: x509: "),
        "{text}"
    );
    // Without a quorum the result is unknown.
    let unknown = (Code::Unavailable, "no quorum".to_owned());
    assert_eq!(
        proved(&holder, foreign(), None, None).await,
        (Err(unknown), 1)
    );
}

#[tokio::test]
async fn attest_with_authority_revoked_during_the_challenge_is_refused() {
    let (root, other) = (TestCa::new("example.org"), TestCa::new("example.org"));
    let holder = Holder::below(&root, &[]);
    let (own, foreign) = (knows(&root, &[]), knows(&other, &[]));
    let (result, asked) = proved(
        &holder,
        own.clone(),
        Some(foreign.clone()),
        Some(foreign.clone()),
    )
    .await;
    assert_eq!((result.unwrap_err().0, asked), (Code::PermissionDenied, 1));
    // An additional authority has no effect.
    let mut both = own.clone();
    both.roots.extend(foreign.roots);
    assert!(proved(&holder, own, Some(both), None).await.0.is_ok());
}

#[tokio::test]
async fn attest_svid_that_another_cluster_signed_is_refused() {
    let root = TestCa::new("example.org");
    let own = root.certified("example.org");
    let node = own.certified_for_leaves("example.org");
    let department = own.certified("example.org");
    let sibling = root.certified("example.org");
    let known = knows(&root, &[&own]);
    let result = async |ca, cas: &[&TestCa], known: &KnownCas| {
        let holder = Holder::below(ca, cas);
        proved(&holder, known.clone(), None, Some(known.clone()))
            .await
            .0
    };
    for (ca, cas) in [(&own, &[&own][..]), (&node, &[&node, &own][..])] {
        let attested = Ok("/spire/agent/x509pop/node".to_owned());
        assert_eq!(result(ca, cas, &known).await, attested);
    }
    let refused = "nodeattestor(x509pop): certificate verification failed: \
                   the X.509-SVID was signed by another cluster's CA";
    let refused = Err((Code::PermissionDenied, refused.to_owned()));
    assert_eq!(
        result(&department, &[&department, &own], &known).await,
        refused
    );
    assert_eq!(result(&sibling, &[&sibling, &own], &known).await, refused);
    // SVIDs of a revoked authority still chain to the root.
    assert_eq!(result(&own, &[&own], &knows(&root, &[])).await, refused);

    // The authority is revoked during the challenge; the trust bundle does not change.
    let holder = Holder::below(&own, &[&own]);
    let revoked = knows(&root, &[]);
    let (result, _) = proved(&holder, known, Some(revoked.clone()), Some(revoked)).await;
    assert_eq!(result, refused);
}

#[tokio::test]
async fn run_beyond_the_limit_is_refused_and_within_it_waits() {
    let checks = Arc::new(Checks::new(1, 1));
    let (release, held) = std::sync::mpsc::sync_channel::<()>(1);
    let (begun, begins) = tokio::sync::oneshot::channel();
    let run = |work: Box<dyn FnOnce() + Send>| {
        let checks = Arc::clone(&checks);
        tokio::spawn(async move { checks.run(work).await.map_err(|e| e.into_status(NAME)) })
    };
    let first = run(Box::new(move || {
        begun.send(()).unwrap();
        held.recv().unwrap();
    }));
    begins.await.unwrap();
    let second = run(Box::new(|| ()));
    let waits = async {
        while checks.admitted.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
    };
    let waits = tokio::time::timeout(std::time::Duration::from_secs(20), waits).await;
    waits.expect("two are all there may be");
    let status = run(Box::new(|| ())).await.unwrap().unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(!second.is_finished());
    release.send(()).unwrap();
    first.await.unwrap().unwrap();
    second.await.unwrap().unwrap();
    run(Box::new(|| ())).await.unwrap().unwrap();
}

/// An agent that answers every challenge with the same bytes.
struct Answers(Vec<u8>, usize);

#[async_trait]
impl Challenger for Answers {
    async fn challenge(&mut self, challenge: Vec<u8>) -> Result<Vec<u8>, tonic::Status> {
        assert!(!challenge.is_empty());
        self.1 += 1;
        Ok(self.0.clone())
    }
}

/// Result of a payload whose challenge gets the response `answer`, and the number of challenges.
async fn result(
    method: &X509Pop,
    payload: Vec<u8>,
    answer: &[u8],
    address: Option<IpAddr>,
) -> (Code, String, usize) {
    let mut rounds = Answers(answer.to_vec(), 0);
    let node = Node { address, now: NOW };
    match method.attest(payload, node, &mut rounds).await {
        Ok(_) => panic!("no answer to a fresh nonce can be right"),
        Err(AttestError::Refused { code, message }) => (code, message, rounds.1),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn default_templates_are_valid() {
    for source in [TEMPLATE_EXTERNAL, TEMPLATE_SPIFFE] {
        assert!(Template::parse(source).is_ok(), "{source}");
    }
}

#[test]
fn check_agrees_with_test_vectors_from_go() {
    let vectors = vectors();
    let proofs = vectors["proofs"].as_array().unwrap();
    assert!(proofs.len() > 15);
    for case in proofs {
        let name = case["name"].as_str().unwrap();
        let leaf = Certificate::parse(&der(&case["leaf"])).unwrap();
        let nonce: [u8; proof::NONCE_BYTES] = der(&case["nonce"]).try_into().unwrap();
        let response = wire::read_response(case["response"].as_str().unwrap().as_bytes()).unwrap();
        let challenge = || Challenge::new(&leaf, nonce).unwrap();
        let valid = case["valid"].as_bool().unwrap();
        assert_eq!(challenge().check(&response).is_ok(), valid, "{name}");
        // The same response to another challenge.
        let mut other = nonce;
        other[31] ^= 1;
        assert!(
            Challenge::new(&leaf, other)
                .unwrap()
                .check(&response)
                .is_err(),
            "{name}"
        );
        // Every bit of the signature is checked.
        let mut bent = response.clone();
        if let Some(rsa) = &mut bent.rsa {
            for at in (0..rsa.signature.len()).step_by(17) {
                rsa.signature[at] ^= 1;
                assert!(
                    challenge()
                        .check(&Response {
                            rsa: Some(rsa.clone()),
                            ecdsa: None
                        })
                        .is_err(),
                    "{name}"
                );
                rsa.signature[at] ^= 1;
            }
            rsa.signature.insert(0, 0);
            assert!(challenge().check(&bent).is_err(), "{name}");
        } else if let Some(ecdsa) = &mut bent.ecdsa {
            ecdsa.s.push(0);
            assert!(challenge().check(&bent).is_err(), "{name}");
        }
        // A response for the other kind of key, and an empty one.
        let swapped = Response {
            rsa: None,
            ecdsa: None,
        };
        let text = challenge().check(&swapped).unwrap_err();
        assert!(text == "expecting RSA response" || text == "expecting ECDSA response");
        let mut short = response.clone();
        if let Some(rsa) = &mut short.rsa {
            rsa.nonce.pop();
        }
        if let Some(ecdsa) = &mut short.ecdsa {
            ecdsa.nonce.pop();
        }
        assert_eq!(
            challenge().check(&short),
            Err("invalid response nonce"),
            "{name}"
        );
    }
}

use super::wire::Response;

#[tokio::test]
async fn attest_refuses_with_the_order_and_texts_of_spire() {
    let vectors = vectors();
    let direct = case(&vectors, "chains", "direct");
    let two = case(&vectors, "chains", "two intermediates");
    let method = X509Pop::new(domain(), external(&direct["roots"]), settings());
    let leaf = &direct["leaf"];
    let verification = "certificate verification failed: ";
    let response = r#"{"ecdsa_signature":{"nonce":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=","r":"AQ==","s":"AQ=="}}"#;
    let five = [leaf; 6];
    for (payload, answer, code, text, rounds) in [
        (
            b"{".to_vec(),
            "",
            Code::InvalidArgument,
            "failed to unmarshal data: ",
            0,
        ),
        (
            b"null".to_vec(),
            "",
            Code::InvalidArgument,
            "no certificate to attest",
            0,
        ),
        (
            payload(&[]),
            "",
            Code::InvalidArgument,
            "no certificate to attest",
            0,
        ),
        (
            payload(&five),
            "",
            Code::InvalidArgument,
            "too many intermediate certificates",
            0,
        ),
        (
            br#"{"certificates":["AAAA"]}"#.to_vec(),
            "",
            Code::InvalidArgument,
            "unable to parse leaf certificate: ",
            0,
        ),
        (
            payload(&[leaf, &Value::String("AAAA".into())]),
            "",
            Code::InvalidArgument,
            "unable to parse intermediate certificate 0: ",
            0,
        ),
        (
            payload(&[&two["leaf"]]),
            "",
            Code::PermissionDenied,
            verification,
            0,
        ),
        (
            payload(&[leaf]),
            "",
            Code::InvalidArgument,
            "unable to unmarshal challenge response: ",
            1,
        ),
        (
            payload(&[leaf]),
            "{}",
            Code::PermissionDenied,
            "challenge response verification failed: expecting ECDSA response",
            1,
        ),
        (
            payload(&[leaf]),
            response,
            Code::PermissionDenied,
            "challenge response verification failed: ECDSA signature verify failed",
            1,
        ),
    ] {
        let (got_code, got_text, got_rounds) =
            result(&method, payload, answer.as_bytes(), None).await;
        assert_eq!((got_code, got_rounds), (code, rounds), "{got_text}");
        assert!(got_text.starts_with(text), "{got_text}");
    }
}

#[tokio::test]
async fn attest_checks_sizes_usage_and_address_before_the_challenge() {
    let vectors = vectors();
    let direct = case(&vectors, "chains", "direct");
    let rsa = case(&vectors, "proofs", "RSA 4096, salt of 20");
    let small = Settings {
        max_rsa_key_size: 2_048,
        ..settings()
    };
    let method = X509Pop::new(domain(), external(&direct["roots"]), small);
    let (code, text, _) = result(&method, payload(&[&rsa["leaf"]]), b"", None).await;
    assert_eq!(
        (code, text.as_str()),
        (Code::InvalidArgument, "leaf certificate key size too large")
    );
    let (_, text, _) = result(
        &method,
        payload(&[&direct["leaf"], &rsa["leaf"]]),
        b"",
        None,
    )
    .await;
    assert_eq!(text, "intermediate certificate 0 key size too large");

    // A root as leaf: its key usage excludes signatures.
    let root = &direct["roots"][0];
    let (code, text, _) = result(&method, payload(&[root]), b"", None).await;
    assert_eq!(code, Code::Internal);
    assert_eq!(
        text,
        "unable to generate challenge: certificate not intended for digital signature use"
    );

    let checked = Settings {
        verify_client_ip: true,
        ..settings()
    };
    let method = X509Pop::new(domain(), external(&direct["roots"]), checked);
    let presented = || payload(&[&direct["leaf"]]);
    let (code, text, _) = result(&method, presented(), b"", None).await;
    assert_eq!(
        (code, text.as_str()),
        (Code::Internal, "client IP not available for verification")
    );
    let other = Some(IpAddr::from([10, 1, 2, 4]));
    let (code, text, _) = result(&method, presented(), b"", other).await;
    assert_eq!(code, Code::PermissionDenied);
    assert_eq!(
        text,
        "client IP 10.1.2.4 does not match any certificate IP SAN"
    );
    let mapped = Some("::ffff:10.1.2.3".parse().unwrap());
    for own in [Some(IpAddr::from([10, 1, 2, 3])), mapped] {
        let (_, _, rounds) = result(&method, presented(), b"", own).await;
        assert_eq!(rounds, 1, "the address is good, so there was a challenge");
    }
}

#[tokio::test]
async fn attest_without_authorities_fails() {
    let vectors = vectors();
    let direct = case(&vectors, "chains", "direct");
    let roots = Roots::Spiffe {
        authorities: Arc::new(Authorities::default()),
        prefix: "/".into(),
    };
    let method = X509Pop::new(domain(), roots, settings());
    let (code, text, _) = result(&method, payload(&[&direct["leaf"]]), b"", None).await;
    assert_eq!(
        (code, text.as_str()),
        (
            Code::Internal,
            "failed to get trust bundle: it holds no authority yet"
        )
    );
}

#[test]
fn attestation_external_pki_selectors_come_from_the_certificate() {
    let templates: Value =
        serde_json::from_slice(&std::fs::read("../../tests/vectors/path_templates.json").unwrap())
            .unwrap();
    let leaf = Certificate::parse(&der(&templates["certificate"])).unwrap();
    let method = X509Pop::new(domain(), Roots::External(Arc::default()), settings());
    let attestation = method.attestation(&leaf, &["f1".into(), "f2".into()]);
    let attestation = attestation.unwrap();
    assert!(attestation.can_reattest && attestation.attestor == "x509pop");
    let selectors = attestation.selectors.iter();
    let values: Vec<String> = selectors
        .map(|s| format!("{}:{}", s.kind, s.value))
        .collect();
    assert_eq!(
        values,
        [
            "x509pop:subject:cn:node-01.HTTPServer_example",
            "x509pop:ca:fingerprint:f1",
            "x509pop:ca:fingerprint:f2",
            "x509pop:serialnumber:abcdef0123456789abcdef0123456789",
            "x509pop:san:datacenter:us-east-1",
            "x509pop:san:rack:a/7",
        ]
    );
}

/// The agent ID for an SVID with these URIs, if `prefix` may be exchanged.
fn exchanged(uris: &[&str], prefix: &str) -> Result<String, (Code, String)> {
    let mut params = rcgen::CertificateParams::default();
    let uris = uris
        .iter()
        .map(|uri| rcgen::SanType::URI((*uri).try_into().unwrap()));
    params.subject_alt_names = uris.collect();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let leaf = params.self_signed(&key).unwrap();
    let roots = Roots::Spiffe {
        authorities: Arc::new(Authorities::default()),
        prefix: prefix.into(),
    };
    let method = X509Pop::new(domain(), roots, settings());
    match method.attestation(&Certificate::parse(leaf.der()).unwrap(), &[]) {
        Ok(attestation) => Ok(attestation.id.to_string()),
        Err(AttestError::Refused { code, message }) => Err((code, message)),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn attestation_of_svid_uses_its_path_for_the_agent() {
    let svid = ["spiffe://example.org/spire-exchange/testhost"];
    let agent = |path: &str| Ok(format!("spiffe://example.org/spire/agent/x509pop/{path}"));
    assert_eq!(exchanged(&svid, "/spire-exchange/"), agent("testhost"));
    assert_eq!(exchanged(&svid, "/"), agent("spire-exchange/testhost"));
    let refused = |text: &str| Err((Code::PermissionDenied, text.to_owned()));
    assert_eq!(
        exchanged(&svid, "/other/"),
        refused("x509 cert doesnt match SVID prefix")
    );
    // The remaining path must be valid.
    let (code, text) = exchanged(&svid, "/spire-exchange/testhost").unwrap_err();
    assert_eq!(code, Code::Internal);
    assert!(
        text.starts_with("failed to make spiffe id: invalid agent path suffix \"/x509pop/\": "),
        "{text}"
    );
}

#[test]
fn attestation_other_than_one_spiffe_id_of_this_trust_domain_is_refused() {
    let own = "spiffe://example.org/exchange/node";
    for uris in [
        &[][..],
        &["spiffe://other.org/exchange/node"],
        &["spiffe://example.org.other.org/exchange/node"],
        &["https://example.org/exchange/node"],
        &["spiffe://example.org:80/exchange/node"],
        &["spiffe://example.org/exchange/%6eode"],
        &[own, "spiffe://example.org/exchange/other"],
        &["https://example.org/", own],
        &[own, own],
    ] {
        let refused = (
            Code::PermissionDenied,
            "valid SVID x509 cert not found".to_owned(),
        );
        assert_eq!(exchanged(uris, "/exchange/"), Err(refused), "{uris:?}");
    }
    assert!(exchanged(&[own], "/exchange/").is_ok());
}
