//! SVIDs for the tokens of a platform: by `curl` and by `chancery-agent exec`.

mod issuers;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_base::environment;
use chancery_identity::{bundle, pem};
use chancery_tests::agent::key_and_csr;
use chancery_tests::cluster::{Cluster, Options, Ports, bin_dir, eventually, text};
use serde_json::{Value, json};

use super::issuer::Issuer;
use super::{LIMIT, Terminal as _, words};

const PLATFORM: &str = "@/spire/platform/github";
const JWT: &str = "audience=db";

/// A cluster with the platform `github`, whose tokens come from `issuer`.
struct Scene {
    cluster: Cluster,
    issuer: Issuer,
    folder: tempfile::TempDir,
    ports: Ports,
}

impl Scene {
    /// `oidc` follows the keys of `[oidc]`.
    fn start(nodes: usize, issuer: Issuer, oidc: &str) -> anyhow::Result<Self> {
        let (folder, ports) = (tempfile::tempdir()?, Ports::reserve()?);
        let (dir, port) = (folder.path().display(), ports.first());
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        std::fs::write(folder.path().join("cert"), certified.cert.pem())?;
        let key = certified.signing_key.serialize_pem();
        chancery_base::replace_file(&folder.path().join("key"), key.as_bytes())?;
        let extra = format!(
            "\n[issuance]\njwt_issuer = \"https://127.0.0.1:{}/tenant\"\n\
             [oidc]\naddress = \"127.0.0.1:@NODE+{port}@\"\n\
             serving_cert_file = {{ cert_file_path = \"{dir}/cert\", key_file_path = \"{dir}/key\" }}\n{oidc}\n\
             [[platforms]]\nname = \"github\"\npreset = \"github\"\nissuer = {:?}\nclaims.repository_owner_id = \"4242\"\n",
            port + 1,
            issuer.url
        );
        let cluster = Cluster::start(&Options {
            nodes,
            keys: "disk",
            head: "admin_ids = [\"spiffe://example.org/boss\"]\n",
            extra: &extra,
            ..Options::default()
        })?;
        Ok(Self {
            cluster,
            issuer,
            folder,
            ports,
        })
    }

    fn url(&self, node: u16) -> String {
        format!("https://127.0.0.1:{}/tenant", self.ports.first() + node)
    }

    /// The token of a run in repository 7, with these other claims.
    fn token(&self, changes: Value) -> anyhow::Result<String> {
        let now = environment::now();
        let mut claims = json!({
            "iss": self.issuer.url, "aud": format!("{}/platforms/github", self.url(1)), "sub": "repo:acme/pay:ref:main",
            "iat": now, "exp": now + 300, "jti": "token-1", "repository_owner_id": "4242", "repository_id": "7",
            "repository": "acme/pay", "ref": "main", "run_id": "9001",
        });
        for (name, value) in changes.as_object().context("an object")? {
            claims[name] = value.clone();
        }
        self.issuer.sign(claims)
    }

    fn register(&self, path: &str, flags: &str) -> anyhow::Result<String> {
        let line = format!("entry create -parentID {PLATFORM} -spiffeID @{path} {flags}");
        self.cluster.ok(&line)
    }

    /// The status and the body of a response. `target` is a node, from 1, and a platform.
    fn post(
        &self,
        target: (u16, &str),
        token: &str,
        fields: &[&str],
    ) -> anyhow::Result<(u16, Value)> {
        let (mut curl, token) = (Command::new("curl"), format!("token={token}"));
        curl.args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}", "--cacert"])
            .arg(self.folder.path().join("cert"))
            .arg(format!("{}/platforms/{}", self.url(target.0), target.1));
        for field in fields.iter().chain([&token.as_str()]) {
            curl.args(["--data-urlencode", field]);
        }
        let said = text(&curl.output()?);
        let (body, status) = said.trim().rsplit_once('\n').context(said.clone())?;
        Ok((status.parse()?, serde_json::from_str(body)?))
    }

    fn issued(&self, node: u16, token: &str, fields: &[&str]) -> anyhow::Result<Value> {
        let (status, body) = self.post((node, "github"), token, fields)?;
        ensure!(status == 200, "{status}: {body}");
        Ok(body)
    }

    /// The description of a refusal with this status, which mentions `why`.
    fn refused(
        &self,
        token: &str,
        fields: &[&str],
        expected: u16,
        why: &str,
    ) -> anyhow::Result<String> {
        let (status, body) = self.post((1, "github"), token, fields)?;
        let said = body["error_description"].as_str().unwrap_or_default();
        ensure!(
            status == expected && said.contains(why),
            "not {expected} with {why:?}: {status} {body}"
        );
        Ok(said.to_owned())
    }

    fn exec(&self, platform: &str, flags: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(bin_dir()?.join("chancery-agent"));
        command
            .args([
                "exec",
                "-platform",
                platform,
                "-caFile",
                "cert",
                "-url",
                &self.url(1),
            ])
            .args(words(flags))
            .current_dir(self.folder.path());
        Ok(command)
    }
}

fn csr() -> anyhow::Result<String> {
    Ok(format!(
        "csr={}",
        bundle::pem("CERTIFICATE REQUEST", &key_and_csr()?.1)
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_valid_token_gets_the_entry_at_any_node_and_is_counted_and_traced()
-> anyhow::Result<()> {
    let mut scene = Scene::start(3, Issuer::start()?, "")?;
    let partner = scene.folder.path().join("partner.pem");
    std::fs::write(&partner, scene.cluster.ok("bundle show")?)?;
    scene.cluster.ok(&format!(
        "bundle set -id spiffe://partner.test -path {}",
        partner.display()
    ))?;
    scene.register(
        "/pay/deploy",
        "-selector token:repository_id:7 -selector token:ref:main -x509SVIDTTL 14400 -jwtSVIDTTL 14400 -federatesWith spiffe://partner.test",
    )?;
    let expires_at = environment::now() + 300;
    let (token, csr) = (scene.token(json!({"exp": expires_at}))?, csr()?);
    for (node, field) in [1, 2, 3]
        .into_iter()
        .flat_map(|node| [(node, JWT), (node, &csr)])
    {
        let issued = scene.issued(node, &token, &[field])?;
        let foreign = &issued["federated_bundles"]["partner.test"]["bundle"];
        ensure!(
            issued["spiffe_id"] == "spiffe://example.org/pay/deploy" && foreign.is_string(),
            "{issued}"
        );
        ensure!(issued["expires_at"] == expires_at + 3_600, "{issued}");
    }

    // Each node has written its rows, so further jobs need no write.
    let node = scene.cluster.nodes()[0].clone();
    let applied = || {
        let status = scene.cluster.status(&node)?;
        let index = status["members"][0]["applied_index"].to_string();
        anyhow::Ok(index.trim_matches('"').parse::<u64>()?)
    };
    let before = applied()?;
    for run in 0..20 {
        scene.issued(1, &scene.token(json!({"run_id": run}))?, &[&csr])?;
    }
    ensure!(applied()? < before + 10, "the log grew with the jobs");
    let counted = |series: &str| {
        series.starts_with("chancery_platform_requests_total") && series.contains("\"ok\"")
    };
    ensure!(node.metric(counted)? == 22.0);

    let issued = scene.issued(1, &token, &[&csr])?;
    let file = scene.folder.path().join("svid.pem");
    std::fs::write(&file, issued["x509_svid"].as_str().context("no SVID")?)?;
    let trace = scene
        .cluster
        .ok(&format!("audit trace {}", file.display()))?;
    for expected in [
        "Platform ",
        "token:repository:acme/pay",
        "run_id",
        "9001",
        "token-1",
        "Entry ",
    ] {
        ensure!(trace.contains(expected), "no {expected}: {trace}");
    }
    ensure!(!trace.contains("Agent") && !scene.cluster.ok("audit search")?.contains(&token));

    // The job hears of no taint, and the node forgets nothing that the count needs.
    scene.cluster.signal(&node.id, 9)?;
    scene.cluster.restart(&node.id, &[])?;
    let shown = scene.cluster.value("localauthority x509 show")?;
    let old = shown["active"]["authority_id"]
        .as_str()
        .context(shown.to_string())?;
    let new = scene.cluster.authority(&node, "x509", "prepare", "")?;
    scene.cluster.authority(&node, "x509", "activate", &new)?;
    scene.cluster.authority(&node, "x509", "taint", old)?;
    let revoke = format!("localauthority x509 revoke -authorityID {old}");
    scene
        .cluster
        .refused(&revoke, "/spire/platform/github")
        .map(drop)
}

#[test]
fn post_wrong_token_or_entry_is_refused_and_explained() -> anyhow::Result<()> {
    let scene = Scene::start(1, Issuer::start()?, "")?;
    let (cluster, token) = (&scene.cluster, scene.token(json!({}))?);
    scene.register("/branch", "-selector token:ref:main")?;
    scene.register("/boss", "-selector token:repository_id:7")?;
    scene.register("/admin", "-selector token:repository_id:7 -admin")?;
    scene.register("/ca", "-selector token:repository_id:7 -downstream")?;
    scene.register("/other", "-selector token:repository_id:8")?;
    let none = scene.refused(&token, &[JWT], 403, "token:repository_id:7")?;
    ensure!(!none.contains("spiffe://"), "{none}");
    let [existing, missing] = ["other", "missing"].map(|name| {
        scene.refused(
            &token,
            &[JWT, &format!("spiffe_id=spiffe://example.org/{name}")],
            403,
            "no entry",
        )
    });
    ensure!(existing? == missing?);
    let explain =
        "explain -platform github -selector token:repository_id:7 -selector token:ref:main";
    for expected in [
        "Platform: ",
        "no identifying selector",
        "that of an administrator",
    ] {
        cluster.says(explain, expected)?;
    }
    cluster.refused(&explain.replace("github", "gitlab"), "platform not found")?;

    // With the platform's ID, an agent would receive all of its entries.
    let alias = format!("entry create -node -spiffeID {PLATFORM} -selector x509pop:subject:cn:a");
    cluster.refused(&alias, "reserved")?;
    cluster.refused(&format!("token generate -spiffeID {PLATFORM}"), "reserved")?;

    let other = scene.token(json!({"repository_id": "8"}))?;
    let own = scene.issued(1, &other, &[JWT])?;
    scene.refused(
        own["jwt_svid"].as_str().context("no SVID")?,
        &[JWT],
        401,
        "trusted key",
    )?;
    let stranger = scene.token(json!({"repository_id": "8", "repository_owner_id": "1"}))?;
    ensure!(
        !scene
            .refused(&stranger, &[JWT], 401, "`repository_owner_id`")?
            .contains("4242")
    );
    let [(claims, _), (_, signature)] =
        [&other, &token].map(|t| t.rsplit_once('.').unwrap_or_default());
    scene.refused(&format!("{claims}.{signature}"), &[JWT], 401, "signature")?;
    let (_, mut unsigned) = key_and_csr()?;
    *unsigned.last_mut().context("a CSR")? ^= 1;
    let unsigned = format!("csr={}", bundle::pem("CERTIFICATE REQUEST", &unsigned));
    scene.refused(&other, &[&unsigned], 400, "CSR signature")?;
    ensure!(scene.post((1, "gitlab"), &other, &[JWT])?.0 == 404);
    let refusals = cluster.ok("audit search -log refusals -event platform_refused -output json")?;
    ensure!(
        refusals.contains("repo:acme/pay") && !refusals.contains(&token),
        "{refusals}"
    );

    let path = &cluster.nodes()[0].config;
    std::fs::write(
        path,
        std::fs::read_to_string(path)?.replace("\"4242\"", "\"1\""),
    )?;
    cluster.says("config reload", "platforms")?;
    scene.refused(&other, &[JWT], 401, "`repository_owner_id`")?;
    scene.issued(1, &stranger, &[JWT]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_obeys_departments_locks_and_rekeys() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let jobs = issuer.config(&["pay", "shop"]);
    let scene = Scene::start(1, issuer, &jobs)?;
    let (cluster, mut token) = (&scene.cluster, scene.token(json!({}))?);
    let parent = "/spire/platform/github";
    cluster.ok(&format!("department create pay -allowParent {parent} -requireSelector {parent}=token:repository_id:7"))?;
    cluster.ok("department create shop")?;
    let pay = scene.issuer.job(cluster, "pay", "editor -department pay")?;
    let shop = scene
        .issuer
        .job(cluster, "shop", "editor -department shop")?;
    let create = |path: &str, repository: u32| {
        format!(
            "entry create -parentID {PLATFORM} -spiffeID @{path} -selector token:repository_id:{repository}"
        )
    };
    pay.refused(&create("/pay/deploy", 8), "token:repository_id:7")?;
    shop.refused(&create("/shop/deploy", 7), parent)?;
    pay.ok(&create("/pay/deploy", 7))?;
    let svid = scene.issued(1, &token, &[JWT])?;
    let explain = "explain -platform github -selector token:repository_id:7";
    pay.says(explain, "/pay/deploy")?;
    shop.refused(explain, "platform not found")?;
    let trace = format!(
        "audit trace {}",
        svid["jwt_svid"].as_str().context("no SVID")?
    );
    pay.says(&trace, "9001")?;
    shop.refused(&trace, "no node has an event")?;

    let (id, whole) = ("-spiffeID @/pay/deploy", format!("-spiffeID {PLATFORM}"));
    for (stop, resume, obstacle) in [
        (
            "department suspend pay".to_owned(),
            "department resume pay".to_owned(),
            "suspension:",
        ),
        (
            format!("lock {id} -reason test"),
            format!("unlock {id}"),
            "SPIFFE ID is locked",
        ),
        (
            format!("lock {whole} -reason test"),
            format!("unlock {whole}"),
            "platform is locked",
        ),
    ] {
        cluster.ok(&stop)?;
        ensure!(
            !scene
                .refused(&token, &[JWT], 403, "locked")?
                .contains("pay")
        );
        cluster.says(explain, obstacle)?;
        cluster.ok(&resume)?;
        // A platform's token from before the lock of an ID stays refused.
        token = eventually("an SVID", LIMIT, || async {
            let token = scene.token(json!({}))?;
            scene.issued(1, &token, &[JWT]).map(|_| Some(token))
        })
        .await?;
    }

    cluster.ok(&format!("rekey {id} -reason test"))?;
    scene.refused(&token, &[JWT], 401, "before a rekey")?;
    let token = scene.token(json!({}))?;
    scene.issued(1, &token, &[JWT])?;

    cluster.ok("department update pay -maxSignatures 1")?;
    eventually("the quota", LIMIT, || async {
        scene.refused(&token, &[JWT], 429, "quota").map(Some)
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_while_a_platform_hangs_is_unavailable_and_limited_by_source() -> anyhow::Result<()> {
    let hanging = TcpListener::bind("127.0.0.1:0")?;
    let oidc = format!(
        "token_rate_per_source = 1\n[[platforms]]\nname = \"down\"\npreset = \"aws\"\nissuer = \"http://{}\"",
        hanging.local_addr()?
    );
    let scene = Scene::start(1, Issuer::start()?, &oidc)?;
    let token = scene.token(json!({}))?;
    scene.register("/deploy", "-selector token:repository_id:7")?;
    let (status, body) = scene.post((1, "down"), &token, &[JWT])?;
    ensure!(
        status == 503 && body["error"] == "temporarily_unavailable",
        "{body}"
    );
    // The client shows the cause too.
    std::fs::write(scene.folder.path().join("token"), &token)?;
    let mut exec = scene.exec("down", "-tokenFile token -timeout 8s -- true")?;
    let output = exec.output()?;
    ensure!(
        !output.status.success() && text(&output).contains("platform_failing"),
        "{}",
        text(&output)
    );
    let condition = scene
        .cluster
        .condition(&scene.cluster.nodes()[0], "platform_failing")
        .await?;
    ensure!(
        condition.to_string().contains("platform down"),
        "{condition}"
    );
    eventually("an SVID of the other platform", LIMIT, || async {
        scene.issued(1, &token, &[JWT]).map(Some)
    })
    .await?;
    eventually("the limit", LIMIT, || async {
        scene
            .refused("no token", &[JWT], 429, "token_rate_per_source")
            .map(Some)
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_with_a_platform_writes_and_renews_the_files() -> anyhow::Result<()> {
    let scene = Scene::start(1, Issuer::start()?, "")?;
    let (dir, token) = (scene.folder.path(), scene.token(json!({}))?);
    std::fs::write(dir.join("token"), format!("{token}\n"))?;
    for (flags, expected) in [
        ("-tokenFile token", "no entry matches"),
        ("-tokenFile key", "not a JWT"),
        ("-tokenVariable MISSING", "no environment variable"),
        ("", "id-token: write"),
    ] {
        let mut exec = scene.exec("github", &format!("{flags} -- true"))?;
        let output = exec.env_remove("ACTIONS_ID_TOKEN_REQUEST_URL").output()?;
        ensure!(
            !output.status.success() && text(&output).contains(expected),
            "{}",
            text(&output)
        );
    }
    scene.register("/deploy", "-selector token:repository_id:7 -x509SVIDTTL 6")?;

    // As in a workflow of GitHub Actions.
    let github = TcpListener::bind("127.0.0.1:0")?;
    let (address, body) = (github.local_addr()?, json!({"value": token}).to_string());
    let asked = std::thread::spawn(move || {
        let (mut stream, _) = github.accept()?;
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
        write!(
            stream,
            "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )?;
        anyhow::Ok(head)
    });
    let script = "openssl verify -CAfile $SVID_BUNDLE -untrusted $SVID_CERT $SVID_CERT && openssl rsa -in $SVID_KEY -noout && test -s $SVID_JWT && grep -q kid $SVID_JWKS";
    let output = (scene
        .exec(
            "github",
            "-keyType rsa-2048 -jwtFile jwt=db -jwksFile jwks -- sh -c",
        )?
        .arg(script))
    .env(
        "ACTIONS_ID_TOKEN_REQUEST_URL",
        format!("http://{address}/?api-version=2"),
    )
    .env("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "runner")
    .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    let head = asked.join().ok().context("the mock panicked")??;
    ensure!(
        head.contains("%2Ftenant%2Fplatforms%2Fgithub ") && head.contains("Bearer runner"),
        "{head}"
    );

    let mut exec = scene.exec("github", "-write . -tokenCommand")?;
    exec.arg("cat token").stdin(Stdio::null());
    exec.stderr(std::fs::File::create(dir.join("log"))?);
    let _running = tokio::process::Command::from(exec)
        .kill_on_drop(true)
        .spawn()?;
    let svid = || anyhow::Ok(pem::certificates(&std::fs::read(dir.join("svid.pem"))?)?);
    let first = eventually("the files", LIMIT, || async { svid().map(Some) }).await?;
    let expired = scene.token(json!({"exp": environment::now() - 1}))?;
    chancery_base::replace_file(&dir.join("token"), expired.as_bytes())?;
    eventually("a refused renewal", LIMIT, || async {
        let log = std::fs::read_to_string(dir.join("log"))?;
        Ok(
            (log.contains("keeping the current files") && log.contains("has expired"))
                .then_some(()),
        )
    })
    .await?;
    let kept = svid()?;
    chancery_base::replace_file(&dir.join("token"), token.as_bytes())?;
    eventually("a renewal", LIMIT, || async {
        Ok(Some(svid()?).filter(|now| *now != first && *now != kept))
    })
    .await?;
    Ok(())
}

#[test]
fn rotate_after_a_job_got_an_svid_waits_for_its_renewal() -> anyhow::Result<()> {
    let scene = Scene::start(1, Issuer::start()?, "")?;
    scene.register("/deploy", "-selector token:repository_id:7")?;
    scene.issued(1, &scene.token(json!({}))?, &[&csr()?])?;
    // The job now has an SVID of an old authority.
    let node = &scene.cluster.nodes()[0];
    let next = scene.cluster.authority(node, "x509", "prepare", "")?;
    scene.cluster.authority(node, "x509", "activate", &next)?;
    scene
        .cluster
        .refused("rotate -kind x509 -wait 10s", "running jobs of platforms")
        .map(drop)
}

#[test]
fn lock_platform_rekeys_its_ids_with_rights_until_its_tokens_expire() -> anyhow::Result<()> {
    let scene = Scene::start(1, Issuer::start()?, "")?;
    scene.register("/deploy", "-selector token:repository_id:7")?;
    scene.register("/test", "-selector token:repository_id:8")?;
    let cluster = &scene.cluster;
    cluster.ok("role bind responder -spiffeID @/deploy -all")?;

    let effect = cluster.value(&format!("lock -spiffeID {PLATFORM} -reason test"))?;

    let rekey = &effect["locks"][1];
    ensure!(
        rekey["target"]["name"] == "spiffe://example.org/deploy",
        "{effect}"
    );
    let until: i64 = rekey["until"].to_string().trim_matches('"').parse()?;
    ensure!(until > environment::now() + 23 * 3_600, "{effect}");
    ensure!(
        effect["other_ids"] == json!(["spiffe://example.org/test"]),
        "{effect}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_above_a_reloaded_rate_per_job_is_refused_for_that_job_only() -> anyhow::Result<()> {
    let scene = Scene::start(1, Issuer::start()?, "")?;
    scene.register("/deploy", "-selector token:repository_id:7")?;
    let (path, token) = (&scene.cluster.nodes()[0].config, scene.token(json!({}))?);
    let config = std::fs::read_to_string(path)?;
    std::fs::write(
        path,
        config.replace("preset =", "rate_per_job = 1\npreset ="),
    )?;
    scene.cluster.says("config reload", "platforms")?;
    scene.issued(1, &token, &[JWT])?;

    // Another run in the same repository shares the limit.
    let rerun = scene.token(json!({"run_id": "9002", "jti": "token-2"}))?;
    eventually("the limit", LIMIT, || async {
        scene.post((1, "github"), &token, &[JWT])?;
        scene
            .refused(&rerun, &[JWT], 429, "platforms.rate_per_job")
            .map(Some)
    })
    .await?;
    // Other repositories pass the limit, and get as far as the search for an entry.
    for repository in ["8", "9"] {
        let other = scene.token(json!({"repository_id": repository}))?;
        scene.refused(&other, &[JWT], 403, "no entry")?;
    }
    Ok(())
}
