//! Programs that do not know SPIFFE accept its identities: OpenBao, by each block of
//! `docs/guides/relying-parties.md#vault-and-openbao`, and a Python program with an OIDC library.

mod upstream;

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Output, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, eventually, root, text};
use chancery_tests::example::wheel_program;
use chancery_tests::host::Host;
use chancery_tests::library;
use chancery_tests::pages::Pages;

const PAGE: &str = "docs/guides/relying-parties.md#vault-and-openbao";
const WEB: &str = "spiffe://example.org/web";
const OTHER: &str = "spiffe://example.org/other";

/// A server that ends with the test.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An OpenBao server in memory, and shells that use it.
struct OpenBao<'a> {
    folder: &'a Path,
    /// `PATH` with `bao` and this project's programs.
    programs: String,
    address: String,
    /// Certificate of the OIDC issuer.
    issuer_ca: &'a Path,
}

impl<'a> OpenBao<'a> {
    fn new(folder: &'a Path, address: String, issuer_ca: &'a Path) -> anyhow::Result<Self> {
        let bao = wheel_program("bao")?;
        let bao = bao.parent().context("its folder")?;
        let (own, search) = (bin_dir()?, std::env::var("PATH")?);
        Ok(Self {
            folder,
            programs: format!("{}:{}:{search}", bao.display(), own.display()),
            address,
            issuer_ca,
        })
    }

    /// A shell command of an administrator (`BAO_TOKEN`) or a workload.
    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command
            .args(["-euo", "pipefail", "-c", script])
            .current_dir(self.folder)
            .env("PATH", &self.programs)
            .env("HOME", self.folder)
            .env("BAO_ADDR", format!("https://{}", self.address))
            .env("BAO_CACERT", self.folder.join("vault-ca.pem"))
            // The server's generated certificate has no other name.
            .env("BAO_TLS_SERVER_NAME", "localhost");
        command
    }

    async fn start(&self) -> anyhow::Result<Server> {
        let log = std::fs::File::create(self.folder.join("log"))?;
        let script = format!(
            "exec bao server -dev -dev-tls -dev-tls-cert-dir=. -dev-listen-address={} \
             -dev-root-token-id=root -dev-no-store-token",
            self.address
        );
        let mut server = self.command(&script);
        server
            .env("SSL_CERT_FILE", self.issuer_ca)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let server = Server(server.spawn()?);
        eventually("OpenBao", LIMIT, || async {
            self.administrator("bao secrets list").map(Some)
        })
        .await
        .with_context(|| std::fs::read_to_string(self.folder.join("log")).unwrap_or_default())?;
        Ok(server)
    }

    fn administrator(&self, script: &str) -> anyhow::Result<()> {
        let output = self.command(script).env("BAO_TOKEN", "root").output()?;
        ensure!(output.status.success(), "{script}: {}", text(&output));
        Ok(())
    }

    /// Logs in by a script of the page. Returns what OpenBao answered.
    fn login(&self, host: &Host, script: &str) -> anyhow::Result<Output> {
        let socket = format!("unix://{}", host.socket().display());
        let mut command = self.command(script);
        Ok(command.env("SPIFFE_ENDPOINT_SOCKET", socket).output()?)
    }

    fn accepts(&self, host: &Host, script: &str, policy: &str) -> anyhow::Result<()> {
        let answer = self.login(host, script)?;
        let shown = text(&answer);
        let is_web = |line: &str| line.starts_with("token_policies") && line.contains(policy);
        ensure!(
            answer.status.success() && shown.lines().any(is_web),
            "{script}: {shown}"
        );
        Ok(())
    }

    fn refuses(&self, host: &Host, script: &str, reason: &str) -> anyhow::Result<()> {
        let answer = self.login(host, script)?;
        let shown = text(&answer);
        ensure!(
            !answer.status.success() && shown.contains(reason),
            "{script}: {shown}"
        );
        Ok(())
    }
}

/// `tests/interop/oidc/verify.py`, which knows only the issuer's URL.
struct RelyingParty {
    _process: Server,
    tokens: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl RelyingParty {
    fn start(issuer: &str, issuer_ca: &Path) -> anyhow::Result<Self> {
        let mut process = Command::new(library::installed("python")?)
            .arg(root().join("tests/interop/oidc/verify.py"))
            .args([issuer, "db"])
            .env("SSL_CERT_FILE", issuer_ca)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let tokens = process.stdin.take().context("its input")?;
        let answers = process.stdout.take().context("its output")?;
        Ok(Self {
            _process: Server(process),
            tokens,
            answers: BufReader::new(answers).lines(),
        })
    }

    fn verify(&mut self, token: &str) -> anyhow::Result<String> {
        writeln!(self.tokens, "{token}")?;
        Ok(self.answers.next().context("it ended; see its errors")??)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openbao_and_oidc_library_accept_svids_across_a_rotation() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let id = std::process::id();
    // A loopback address for this test alone.
    let address = format!("127.{}.{}.201", 1 + id / 256 % 250, id % 256);
    let made = rcgen::generate_simple_self_signed([address.clone()])?;
    let [issuer_ca, key] = ["issuer.pem", "issuer.key"].map(|name| folder.path().join(name));
    std::fs::write(&issuer_ca, made.cert.pem())?;
    std::fs::write(&key, made.signing_key.serialize_pem())?;
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let issuer = format!("https://{address}:8444");
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: &format!(
            "\n[issuance]\njwt_issuer = \"{issuer}\"\n\n[oidc]\naddress = \"{address}:8444\"\n\
             serving_cert_file = {{ cert_file_path = \"{}\", key_file_path = \"{}\" }}\n",
            issuer_ca.display(),
            key.display()
        ),
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let host = Host::start(&cluster).await?;
    let uid = rustix::process::geteuid().as_raw();
    let entries = [("/web", "web.example.org"), ("/other", "other.example.org")];
    let entries = entries.map(|(path, name)| {
        let mut entry = host.entry(&cluster, path, uid);
        entry.dns_names = vec![name.to_owned()];
        let group = if path == "/web" { "payments" } else { "shop" };
        entry.svid_values.get_or_insert_default().claims =
            vec![format!(r#"groups=["staff","{group}"]"#)];
        entry
    });
    let made = cluster.create(node, entries.to_vec()).await?;
    ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
    eventually("both identities", LIMIT, || async {
        let fetched = host.run(&["api", "fetch", "x509"])?;
        Ok(fetched.contains("Received 2 svids").then_some(()))
    })
    .await?;

    let bao = OpenBao::new(folder.path(), format!("{address}:8200"), &issuer_ca)?;
    let _server = bao.start().await?;
    let mut pages = Pages::read(&[PAGE.into()])?;
    let jwt = "# As an administrator of Vault\nbao auth enable jwt";
    let jwt = pages.block(PAGE, jwt)?;
    bao.administrator(&jwt.replace("https://oidc.example.org", &issuer))?;
    let by_jwt = pages.block(PAGE, "# As the workload\nchancery-agent api fetch jwt")?;
    bao.accepts(&host, &by_jwt, "web")?;
    bao.refuses(&host, &by_jwt.replace(WEB, OTHER), "invalid subject")?;
    let audience = by_jwt.replace("-audience vault", "-audience db");
    bao.refuses(&host, &audience, "invalid audience")?;

    // Agents return no expired tokens, so this one comes from the server.
    let mint = |more: &[&str]| -> anyhow::Result<String> {
        let args = [&["jwt", "mint", "-spiffeID", WEB], more].concat();
        let minted = cluster.cli(node, &args)?;
        ensure!(minted.status.success(), "{}", text(&minted));
        Ok(String::from_utf8(minted.stdout)?.trim().to_owned())
    };
    let strict = "bao write auth/jwt/role/strict role_type=jwt user_claim=sub \
                  bound_audiences=vault clock_skew_leeway=-1";
    bao.administrator(strict)?;
    let expired = mint(&["-audience", "vault", "-ttl", "1s"])?;
    let by_expired = format!("bao write auth/jwt/login role=strict jwt={expired}");
    eventually("the token to expire", LIMIT, || async {
        bao.refuses(&host, &by_expired, "token is expired")
            .map(Some)
    })
    .await?;

    let many = pages.block(PAGE, "# As an administrator of Vault: one role")?;
    bao.administrator(&many.replace("/shop/*", "/o*"))?;
    let by_many = by_jwt.replace("role=web", "role=shop");
    bao.accepts(&host, &by_many.replace(WEB, OTHER), "shop")?;
    bao.refuses(&host, &by_many, "does not match any associated bound claim")?;

    let for_claim = pages.block(PAGE, "# As an administrator of Vault: a role for a claim")?;
    bao.administrator(&for_claim)?;
    let by_claim = by_jwt.replace("role=web", "role=payments");
    bao.accepts(&host, &by_claim, "payments")?;
    let unbound = r#"claim "groups" does not match"#;
    bao.refuses(&host, &by_claim.replace(WEB, OTHER), unbound)?;

    let cert = pages.block(PAGE, "# As an administrator of Vault, with access")?;
    let socket = node.admin_socket.display();
    let cert = format!("export SPIRE_SERVER_PRIVATE_SOCKET={socket}\n{cert}");
    bao.administrator(&cert)?;
    let by_x509 = pages.block(PAGE, "# As the workload\nchancery-agent exec")?;
    bao.accepts(&host, &by_x509, "web")?;
    let chain = "no chain matching all constraints";
    bao.refuses(&host, &by_x509.replace(WEB, OTHER), chain)?;
    pages.finish()?;

    let mut party = RelyingParty::start(&issuer, &issuer_ca)?;
    let old = mint(&["-audience", "db"])?;
    let verified = party.verify(&old)?;
    ensure!(verified.starts_with(&format!("ok {WEB} ")), "{verified}");
    let next = cluster.authority(node, "jwt", "prepare", "")?;
    cluster.authority(node, "jwt", "activate", &next)?;
    let new = mint(&["-audience", "db"])?;
    ensure!(party.verify(&new)? == format!("ok {WEB} {next}"));
    ensure!(party.verify(&old)? == verified);
    let audience = party.verify(&mint(&["-audience", "vault"])?)?;
    ensure!(audience.starts_with("error InvalidAudience"), "{audience}");
    // OpenBao fetches the new key as well.
    let token = mint(&["-audience", "vault"])?;
    let by_new = format!("bao write auth/jwt/login role=web jwt={token}");
    bao.accepts(&host, &by_new, "web")
}
