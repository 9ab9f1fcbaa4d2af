//! Sign-ins of people at a provider that departs from the usual as Google, Okta, Entra ID, AD FS and
//! kube-apiserver do.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_base::environment;
use chancery_tests::cluster::{Cluster, Options, eventually};
use serde_json::{Value, json};
use tokio::io::AsyncBufReadExt as _;

use super::issuer::Issuer;
use super::{LIMIT, Laptop, Terminal as _};

/// It has the device flow, in which Alice agrees at once. The client `many` leaves out her groups.
struct Provider {
    url: String,
    keys: Issuer,
    visits: AtomicUsize,
}

impl Provider {
    fn start() -> anyhow::Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let provider = Arc::new(Self {
            url,
            keys: Issuer::start()?,
            visits: 0.into(),
        });
        let served = Arc::clone(&provider);
        std::thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|stream| drop(served.serve(&stream)))
        });
        Ok(provider)
    }

    fn config(&self, client: &str) -> String {
        let url = &self.url;
        format!(
            "\n[[sign_in.people]]\nname = {client:?}\nissuer = {url:?}\nclient_id = {client:?}\nclient_secret = \"published\"\n\
             discovery_url = \"{url}/discovery?appid=1\"\nusername_claim = \"email\"\nscopes = [\"email\", \"groups\"]\n"
        )
    }

    fn serve(&self, mut stream: &TcpStream) -> anyhow::Result<()> {
        let (mut reader, mut head, mut body) =
            (BufReader::new(stream), String::new(), String::new());
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
        let form = body
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .collect();
        let body = self.answer(&head, &form)?.to_string();
        Ok(write!(
            stream,
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )?)
    }

    fn answer(&self, head: &str, form: &BTreeMap<&str, &str>) -> anyhow::Result<Value> {
        let (url, now) = (&self.url, environment::now());
        Ok(match head.split(' ').nth(1).unwrap_or_default() {
            "/discovery?appid=1" if head.contains("application/jwk-set+json") => json!({
                "issuer": url, "jwks_uri": self.keys.url, "token_endpoint": format!("{url}/token"),
                "device_authorization_endpoint": format!("{url}/device"), "userinfo_endpoint": format!("{url}/userinfo"),
                "authorization_endpoint": format!("{url}/authorize"),
            }),
            "/device" => {
                self.visits.fetch_add(1, Ordering::Relaxed);
                json!({"device_code": form["nonce"], "user_code": "A", "verification_uri": url, "verification_url": url, "expires_in": "600", "interval": "1"})
            }
            "/token" if form.get("client_secret") == Some(&"published") => {
                let client = form["client_id"];
                let nonce = form.get("device_code").or(form.get("code"));
                let mut claims = json!({"iss": url, "aud": client, "sub": "1", "email": "alice", "nonce": nonce, "iat": now, "exp": now + 600});
                if client == "many" {
                    (claims["xms_edov"], claims["_claim_names"]) =
                        (true.into(), json!({"groups": "src1"}));
                }
                // The client `swapped` presents the access token of `thin`.
                let hash = digest(&SHA256, format!("s3cr3t-{client}").as_bytes());
                if !client.contains("no-hash") {
                    claims["at_hash"] = URL_SAFE_NO_PAD.encode(&hash.as_ref()[..16]).into();
                }
                json!({"id_token": self.keys.sign(claims)?, "access_token": format!("s3cr3t-{}", client.replace("swapped", "thin"))})
            }
            "/userinfo" if head.contains("Bearer s3cr3t-thin") => {
                json!({"sub": "1", "email": "alice", "email_verified": true, "groups": ["ops"]})
            }
            "/userinfo" => json!({"sub": "1"}),
            _ => json!({"error": "invalid_request"}),
        })
    }
}

fn start(extra: &str) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra,
        ..Options::default()
    })?;
    cluster.ok("role bind responder -group thin:ops -all")?;
    Ok(cluster)
}

/// A root, its department `a` with this `config`, and a laptop that has a context for each.
async fn estate(provider: &Provider, config: &str) -> anyhow::Result<(Cluster, Cluster, Laptop)> {
    let root = start(&provider.config("thin"))?;
    let file = root.dir().join("a.json");
    root.ok("department create a")?;
    root.ok(&format!(
        "department enrol a -sharedTrustDomain -write {}",
        file.display()
    ))?;
    let nested = start(&format!("[upstream]\nenrolment_file = {file:?}\n{config}"))?;
    let laptop = Laptop::new(&root)?;
    laptop.ok("login -device")?;
    eventually("the department's report", LIMIT, || async {
        Ok(laptop
            .says("context add-departments", "Added the context test.a")
            .ok())
    })
    .await?;
    Ok((root, nested, laptop))
}

#[test]
fn login_thin_token_reads_userinfo_and_missing_groups_are_named() -> anyhow::Result<()> {
    let provider = Provider::start()?;
    let cluster = start(&(provider.config("thin") + &provider.config("many")))?;
    let laptop = Laptop::new(&cluster)?;
    let said = laptop.says(
        "login -device -provider thin -debug",
        "group:thin:ops: responder in all departments",
    )?;
    ensure!(
        said.contains("groups: [\"ops\"]") && !said.contains("eyJ"),
        "{said}"
    );
    ensure!(!(said + &cluster.ok("audit export")? + &cluster.logs()).contains("s3cr3t"));
    laptop
        .says("login -device -provider many", "you have too many")
        .map(drop)
}

#[tokio::test]
async fn login_all_contexts_needs_one_visit_and_names_missed_clusters() -> anyhow::Result<()> {
    let provider = Provider::start()?;
    let (_root, nested, laptop) = estate(&provider, &provider.config("thin")).await?;
    laptop.says("audit search -log admin", "in their own clusters: a;")?;

    laptop.says(
        "login -device -allContexts",
        "Signed in to test.a as user:thin:alice",
    )?;
    assert_eq!(provider.visits.load(Ordering::Relaxed), 2);
    laptop.says(
        "audit search -allContexts -log admin -output json",
        "\"context\":\"test.a\"",
    )?;
    let ended = laptop.ok("signin end -allContexts -subject user:alice")?;
    assert_eq!(ended.matches("Ended 1 sign-in").count(), 2, "{ended}");

    nested.signal("1", libc::SIGKILL)?;
    laptop.refused(
        "login -device -allContexts",
        "failed in these contexts: test.a\n",
    )?;
    laptop
        .refused(
            "cluster status -allContexts",
            "failed in these contexts: test.a\n",
        )
        .map(drop)
}

#[test]
fn login_userinfo_needs_a_matching_at_hash_unless_it_may_be_missing() -> anyhow::Result<()> {
    let provider = Provider::start()?;
    let optional = |client| provider.config(client) + "require_at_hash = false\n";
    let tables = [
        provider.config("thin"),
        provider.config("thin-no-hash"),
        optional("thin-no-hash-ok"),
        optional("swapped"),
    ];
    let cluster = start(&tables.concat())?;
    let laptop = Laptop::new(&cluster)?;
    laptop.refused(
        "login -device -provider swapped",
        "`at_hash` claim does not match",
    )?;
    laptop.refused("login -device -provider thin-no-hash", "`require_at_hash`")?;
    laptop.ok("login -device -provider thin-no-hash-ok")?;
    laptop.says("whoami", "thin-no-hash-ok:ops").map(drop)
}

#[tokio::test]
async fn login_department_with_its_own_provider_needs_consent() -> anyhow::Result<()> {
    let (provider, own) = (Provider::start()?, Provider::start()?);
    let (_root, nested, laptop) = estate(&provider, &own.config("thin")).await?;
    // An invitation replaces the context.
    let (invitation, file) = (
        nested.value("invite admin bob")?,
        nested.dir().join("invitation"),
    );
    chancery_base::replace_file(
        &file,
        invitation["text"].as_str().unwrap_or_default().as_bytes(),
    )?;
    laptop.ok(&format!(
        "login -context test.a -invitationFile {}",
        file.display()
    ))?;
    for target in ["-allContexts", "-context test.a"] {
        laptop.refused(&format!("login -device {target}"), "-trustProvider")?;
    }
    assert_eq!(own.visits.load(Ordering::Relaxed), 0);
    laptop.ok("login -device -context test.a -trustProvider")?;
    laptop
        .says("login -device -allContexts", "Signed in to test.a")
        .map(drop)
}

#[tokio::test]
async fn context_department_that_reports_the_parents_nodes_is_refused() -> anyhow::Result<()> {
    let provider = Provider::start()?;
    let (root, _nested, laptop) = estate(&provider, &provider.config("thin")).await?;
    laptop.ok("login -device -allContexts")?;
    let file = |name: &str| {
        laptop
            .0
            .path()
            .join(format!("chancery/contexts/{name}.json"))
    };
    let read = |name| {
        anyhow::Ok(serde_json::from_slice::<Value>(&std::fs::read(file(
            name,
        ))?)?)
    };
    let mut context = read("test.a")?;
    context["nodes"] = read("test")?["nodes"].take();
    std::fs::write(file("test.a"), context.to_string())?;

    laptop.refused(
        "whoami -context test.a",
        "does not belong to the context's cluster",
    )?;
    laptop.ok("context use test.a")?;
    laptop
        .says(&format!("whoami -server {}", root.nodes()[0].api), "alice")
        .map(drop)
}

#[tokio::test]
async fn login_redirect_to_localhost_changes_the_redirect_uri() -> anyhow::Result<()> {
    let provider = Provider::start()?;
    let named = provider.config("thin-named") + "redirect_to_localhost = true\n";
    let cluster = start(&(provider.config("thin") + &named))?;
    for (name, host) in [("thin", "127.0.0.1"), ("thin-named", "localhost")] {
        let laptop = Laptop::new(&cluster)?;
        let mut login = tokio::process::Command::from(laptop.command()?)
            .args(["login", "-provider", name])
            .env("BROWSER", "true")
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = tokio::io::BufReader::new(login.stderr.take().context("stderr")?).lines();
        let mut url = String::new();
        while !url.contains("/authorize?") {
            url = lines.next_line().await?.context(url)?;
        }
        let query: BTreeMap<_, _> = url
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .collect();
        let redirect = query["redirect_uri"]
            .replace("%3A", ":")
            .replace("%2F", "/");
        ensure!(redirect.starts_with(&format!("http://{host}:")), "{url}");

        // The browser returns. This provider's code is the nonce.
        let back = format!(
            "{redirect}?state={}&code={}",
            query["state"], query["nonce"]
        );
        let mut curl = std::process::Command::new("curl");
        let page = curl.args(["-fsS", "--noproxy", "*", &back]).output()?;
        ensure!(page.status.success(), "{page:?}");
        ensure!(
            login.wait().await?.success(),
            "{:?}",
            lines.next_line().await
        );
        laptop.says("whoami", &format!("user:{name}:alice"))?;
    }
    Ok(())
}
