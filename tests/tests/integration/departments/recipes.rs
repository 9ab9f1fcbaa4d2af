//! Follows each recipe of `docs/guides/sign-in.md#identity-providers` at a mock of its provider.

mod mock;

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use chancery_base::environment;
use chancery_tests::cluster::{Cluster, Options, Ports, text};
use chancery_tests::pages::Pages;
use serde_json::json;

use self::mock::{Mock, POD_TOKEN, browse};
use super::{Laptop, Terminal as _};

const PAGE: &str = "docs/guides/sign-in.md#identity-providers";
const PEOPLE: &str = "[[sign_in.people]]\nname = \"corp\"\nissuer = \"https://";
const JOBS: &str = "[[sign_in.jobs]]\nname = \"deploy\"";
const POD_FOLDER: &str = "/var/run/secrets";

/// A name for the provider, how its issuer begins, and what `whoami` must show.
const RECIPES: [(&str, &str, &str); 5] = [
    (
        "google",
        "accounts.google.com",
        "user:google:alice@example.org",
    ),
    ("okta", "example.okta.com\"", "group:okta:ops"),
    (
        "okta-custom",
        "example.okta.com/oauth2",
        "group:okta-custom:ops",
    ),
    ("entra", "login.microsoftonline.com", "group:entra:ops"),
    ("adfs", "fs.example.org", "group:adfs:ops"),
];

fn start(extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra,
        ..Options::default()
    })
}

#[test]
fn login_recipe_of_each_provider_signs_a_person_in() -> anyhow::Result<()> {
    let ports = Ports::reserve()?;
    let mock = Mock::start(ports.first())?;
    let mut pages = Pages::read(&[PAGE.into()])?;
    let mut config = String::new();
    for (name, issuer, _) in RECIPES {
        let table = pages
            .block(PAGE, &format!("{PEOPLE}{issuer}"))?
            .replacen("corp", name, 1);
        config += &table.replacen("https://", &format!("{}/", mock.url), 1);
        config.push('\n');
    }
    pages.block(PAGE, JOBS)?;
    pages.finish()?;
    let cluster = start(&config)?;

    for (name, _, expected) in RECIPES {
        let laptop = Laptop::new(&cluster)?;
        let mut login = laptop
            .command()?
            .args([
                "login",
                "-provider",
                name,
                "-callbackPort",
                &ports.first().to_string(),
            ])
            .env("BROWSER", "true")
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let stderr = BufReader::new(login.stderr.take().context("stderr")?);
        let mut lines = stderr.lines().map_while(Result::ok);
        let url = lines
            .find(|line| line.contains("/authorize?"))
            .context(name)?;
        if let Err(error) = browse(url.trim()) {
            login.kill()?;
            return Err(error.context(name));
        }
        let said: String = lines.collect();
        ensure!(
            login.wait()?.success() && !said.contains("warning"),
            "{name}: {said}"
        );
        laptop.says("whoami", expected)?;
    }
    Ok(())
}

#[test]
fn login_pod_without_anonymous_calls_uses_the_servers_token_or_a_file_of_keys() -> anyhow::Result<()>
{
    let (mock, dir) = (Mock::start(0)?, tempfile::tempdir()?);
    let ca = rcgen::generate_simple_self_signed(["kubernetes".to_owned()])?
        .cert
        .pem();
    for folder in ["kubernetes.io/serviceaccount", "other"].map(|name| dir.path().join(name)) {
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join("ca.crt"), &ca)?;
        std::fs::write(folder.join("token"), POD_TOKEN)?;
    }
    let keys_file = dir.path().join("keys.json");
    std::fs::write(&keys_file, mock.keys()?)?;
    let recipe = Pages::read(&[PAGE.into()])?
        .block(PAGE, JOBS)?
        .replace("https://kubernetes.default.svc.cluster.local", &mock.url)
        .replace(POD_FOLDER, &dir.path().to_string_lossy());
    let outside = |name| {
        recipe
            .replacen("deploy", name, 1)
            .replace("kubernetes.io/serviceaccount", "other")
    };
    let cluster = start(&format!(
        "{recipe}\n{}\n{}\nkeys_file = {keys_file:?}\n",
        outside("anonymous"),
        outside("file")
    ))?;

    for (name, is_accepted) in [("deploy", true), ("anonymous", false), ("file", true)] {
        let now = environment::now();
        let token = mock.issuer.sign(json!({
            "iss": mock.url, "aud": ["chancery.example.org"], "sub": "system:serviceaccount:tools:deploy",
            "iat": now, "nbf": now, "exp": now + 600, "jti": name,
        }))?;
        let output = Laptop::new(&cluster)?.login(name, &token)?;
        let said = text(&output);
        ensure!(output.status.success() == is_accepted, "{name}: {said}");
    }
    ensure!(!cluster.logs().contains(POD_TOKEN));
    Ok(())
}
