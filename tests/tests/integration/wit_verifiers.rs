//! The example verifiers in Go and Python check WIT-SVIDs and proof tokens of a real agent.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{KeyPair as _, RSA_PKCS1_SHA256, RSA_PSS_SHA256, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_api::spire::api::server::svid::v1::MintWitsvidRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types;
use chancery_identity::jwt_svid::{JwtAlgorithm, assemble};
use chancery_identity::{jws, wpt};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, root, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::tls::connect_admin;
use chancery_tests::{go, library};
use serde_json::{Value, json};

const GO: &str = "examples/go";
const WEB: &str = "spiffe://example.org/web";
const DB: &str = "spiffe://example.org/db";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn example_verifiers_accept_only_a_fresh_matching_proof() -> anyhow::Result<()> {
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("wit-verifier-go");
    go::build(GO, &program)?;
    let cluster = Cluster::start(&Options {
        nodes: 1,
        extra: "\n[issuance]\nenable_wit_svids = true\n",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let setup = Setup {
        more: "enable_wit_svids = true\nenable_proof_tokens = true\n",
        ..Setup::of(&cluster)
    };
    let host = Host::join(&cluster, setup).await?;
    let uid = rustix::process::geteuid().as_raw();
    let entries = ["/web", "/db"].map(|path| host.entry(&cluster, path, uid));
    cluster.create(node, entries.into()).await?;
    eventually("both WIT-SVIDs", LIMIT, || async {
        let both = [WEB, DB].map(|id| Headers::fetch(&host, id, "http://localhost/"));
        Ok(both.iter().all(Result::is_ok).then_some(()))
    })
    .await?;

    let bundle = cluster.cli(node, &["bundle", "show", "-format", "spiffe"])?;
    ensure!(bundle.status.success(), "{}", text(&bundle));
    let keys = host.dir().join("bundle.json");
    std::fs::write(&keys, bundle.stdout)?;
    let interpreter = library::installed("python")?;
    let in_python = || {
        let mut command = Command::new(&interpreter);
        command.arg(root().join("examples/python/wit_verifier.py"));
        command.arg("--keys").arg(&keys);
        command
    };
    let in_go = || {
        let mut command = Command::new(&program);
        let socket = format!("unix://{}", host.socket().display());
        command.env("SPIFFE_ENDPOINT_SOCKET", socket);
        command
    };
    check(&host, in_go).context("Go")?;
    check(&host, in_python).context("Python")?;

    for mut command in [in_go(), in_python()] {
        command.args(["--issuer", "https://oidc.test/swarms/s"]);
        let verifier = Verifier::start(command, "example.org")?;
        let Headers { wit, proof } = Headers::fetch(&host, WEB, &verifier.url("/tool"))?;
        verifier.expect("/tool", &[&wit, &proof], 401, "another issuer")?;
    }

    let holder = Holder::mint(node).await?;
    check_claims(&holder, in_go()).context("Go")?;
    check_claims(&holder, in_python()).context("Python")
}

#[test]
fn go_example_passes_vet_and_gofmt() -> anyhow::Result<()> {
    go::check(GO)
}

/// Proofs that the agent has signed.
fn check(host: &Host, command: impl Fn() -> Command) -> anyhow::Result<()> {
    let verifier = Verifier::start(command(), "example.org")?;
    let fresh = |id| Headers::fetch(host, id, &verifier.url("/tool"));

    let Headers { wit, proof } = fresh(WEB)?;
    verifier.expect("/tool?query=1", &[&wit, &proof], 200, WEB)?;
    verifier.expect("/tool", &[&wit, &proof], 401, "jti was used before")?;

    let Headers { wit, proof } = fresh(WEB)?;
    let other = fresh(DB)?;
    let (start, _) = wit.rsplit_once('.').context("a signature")?;
    let (_, signature) = other.wit.rsplit_once('.').context("a signature")?;
    let altered = format!("{start}.{signature}");
    let bearer = proof.replace("WPT ", "Bearer ");
    let refused: [(&str, &[&str], &str); 8] = [
        ("/other", &[&wit, &proof], "aud is not this URL"),
        ("/tool", &[&other.wit, &proof], "invalid proof: signature"),
        ("/tool", &[&altered, &proof], "invalid WIT"),
        ("/tool", &[&wit], "one Authorization header"),
        ("/tool", &[&proof], "one Workload-Identity-Token header"),
        ("/tool", &[&wit, &proof, &proof], "one Authorization header"),
        ("/tool", &[&wit, &bearer], "scheme is not WPT"),
        ("/tool", &[&wit, &proof, "Txn-Token: a"], "tth is not"),
    ];
    for (path, headers, reason) in refused {
        verifier.expect(path, headers, 401, reason)?;
    }
    // The refusals did not use up the proofs.
    verifier.expect("/tool", &[&wit, &proof], 200, WEB)?;
    verifier.expect("/tool", &[&other.wit, &other.proof], 200, DB)?;

    let foreign = Verifier::start(command(), "other.example")?;
    let Headers { wit, proof } = Headers::fetch(host, WEB, &foreign.url("/tool"))?;
    foreign.expect("/tool", &[&wit, &proof], 401, "another trust domain")
}

/// Proofs that the right key has signed, each with one wrong value.
fn check_claims(holder: &Holder, command: Command) -> anyhow::Result<()> {
    let verifier = Verifier::start(command, "example.org")?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let now = i64::try_from(now)?;
    let valid = json!(wpt::Claims::new(
        &holder.wit,
        &verifier.url("/"),
        now + 120,
        [7; 16]
    ));
    let wit = format!("Workload-Identity-Token: {}", holder.wit);
    let of_another_wit = wpt::Claims::new("a.b.c", "", 0, [0; 16]).wth;
    let wrong_claims = [
        ("wth", json!(of_another_wit), "wth is the hash of another"),
        ("exp", json!(now - 1), "exp"),
        ("exp", json!(now + 3600), "too far ahead"),
        ("jti", json!(""), "jti is missing"),
        ("oth", json!({ "x-user": "a" }), "oth names tokens"),
    ];
    for (name, value, reason) in wrong_claims {
        let mut claims = valid.clone();
        claims[name] = value;
        let proof = holder.sign(wpt::TYPE, JwtAlgorithm::Rs256, &claims)?;
        verifier.expect("/", &[&wit, &proof], 401, reason)?;
    }
    let headers = [
        ("JWT", JwtAlgorithm::Rs256, 401, "typ is not"),
        (wpt::TYPE, JwtAlgorithm::Ps256, 401, "alg"),
        (wpt::TYPE, JwtAlgorithm::Rs256, 200, WEB),
    ];
    for (typ, algorithm, status, body) in headers {
        let proof = holder.sign(typ, algorithm, &valid)?;
        verifier.expect("/", &[&wit, &proof], status, body)?;
    }
    Ok(())
}

/// A WIT-SVID for RS256 with its key. An RSA key can also sign with other algorithms.
struct Holder {
    wit: String,
    key: RsaKeyPair,
}

impl Holder {
    async fn mint(node: &Node) -> anyhow::Result<Self> {
        let key = RsaKeyPair::generate(KeySize::Rsa2048)?;
        let request = MintWitsvidRequest {
            id: Some(types::Spiffeid {
                trust_domain: "example.org".into(),
                path: "/web".into(),
            }),
            public_key: key.public_key().as_der()?.as_ref().to_vec(),
            ttl: 600,
            signing_algorithm: "RS256".into(),
        };
        let mut client = SvidClient::new(connect_admin(&node.admin_socket).await?);
        let minted = client.mint_witsvid(request).await?.into_inner();
        let wit = minted.svid.context("a WIT-SVID")?.token;
        Ok(Self { wit, key })
    }

    /// The `Authorization` line with a proof token.
    fn sign(&self, typ: &str, algorithm: JwtAlgorithm, claims: &Value) -> anyhow::Result<String> {
        let claims = URL_SAFE_NO_PAD.encode(claims.to_string());
        let input = format!("{}.{claims}", jws::header(typ, algorithm, ""));
        let padding = match algorithm {
            JwtAlgorithm::Ps256 => &RSA_PSS_SHA256,
            _ => &RSA_PKCS1_SHA256,
        };
        let mut signature = vec![0; self.key.public_modulus_len()];
        self.key.sign(
            padding,
            &SystemRandom::new(),
            input.as_bytes(),
            &mut signature,
        )?;
        Ok(format!(
            "Authorization: WPT {}",
            assemble(&input, &signature)
        ))
    }
}

/// The two header lines of one request.
struct Headers {
    wit: String,
    proof: String,
}

impl Headers {
    fn fetch(host: &Host, id: &str, url: &str) -> anyhow::Result<Self> {
        let printed = host.run(&["api", "fetch", "wpt", "-spiffeID", id, "-audience", url])?;
        let line = |start: &str| {
            let line = printed.lines().find(|line| line.starts_with(start));
            line.map(str::to_owned)
                .with_context(|| format!("no line begins with {start:?}"))
        };
        Ok(Self {
            wit: line("Workload-Identity-Token: ")?,
            proof: line("Authorization: WPT ")?,
        })
    }
}

/// A running example server.
struct Verifier {
    process: Child,
    address: String,
}

impl Verifier {
    fn start(mut command: Command, trust_domain: &str) -> anyhow::Result<Self> {
        command.args(["--listen", "127.0.0.1:0", "--trust-domain", trust_domain]);
        let mut verifier = Self {
            process: command.stdout(Stdio::piped()).spawn()?,
            address: String::new(),
        };
        let output = verifier.process.stdout.take().context("its output")?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        let address = line.trim().strip_prefix("listening on ");
        verifier.address = address.context("the verifier did not start")?.into();
        Ok(verifier)
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Sends a request. The answer must have this status and contain `body`.
    fn expect(&self, path: &str, headers: &[&str], status: u16, body: &str) -> anyhow::Result<()> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(LIMIT))?;
        let request = format!("GET {path} HTTP/1.0\r\n{}\r\n\r\n", headers.join("\r\n"));
        stream.write_all(request.as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let has_challenge = answer.to_lowercase().contains("www-authenticate: wpt");
        ensure!(
            answer.starts_with(&format!("HTTP/1.0 {status} "))
                && answer.contains(body)
                && has_challenge == (status == 401),
            "expected {status} with {body:?}, received: {answer}"
        );
        Ok(())
    }
}

impl Drop for Verifier {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
