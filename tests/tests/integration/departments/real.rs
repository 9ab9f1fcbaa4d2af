//! Sign-in at a provider that is not ours, in a real browser; and the demo.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, Options, Ports, bin_dir, root, text};

use super::{Laptop, Terminal as _};

/// `oidc-provider`.
struct Provider(Child);

impl Drop for Provider {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn login_in_chromium_gives_the_roles_of_the_groups() -> anyhow::Result<()> {
    let (run, ports) = (
        root().join("cli/commands/tests/provider/run"),
        Ports::reserve()?,
    );
    let node = Command::new(root().join("scripts/node")).output()?;
    ensure!(node.status.success(), "{}", text(&node));
    #[allow(
        clippy::disallowed_methods,
        reason = "the search path of child processes"
    )]
    let path = format!(
        "{}:{}",
        String::from_utf8(node.stdout)?.trim(),
        std::env::var("PATH")?
    );
    let mut command = Command::new(&run);
    command.env("PATH", &path);
    command
        .args(["provider", &ports.first().to_string()])
        .stdout(Stdio::piped());
    let mut provider = Provider(command.spawn()?);
    let mut lines = BufReader::new(provider.0.stdout.as_mut().context("stdout")?).lines();
    let issuer = lines.next().context("the provider did not start")??;
    // This provider drops the nonce in the device flow.
    let extra = &format!(
        "\n[[sign_in.people]]\nname = \"corp\"\nissuer = {issuer:?}\nclient_id = \"chancery\"\nrequire_nonce = false\n"
    );
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra,
        ..Options::default()
    })?;
    cluster.ok("department create a")?;
    cluster.ok("role bind editor -group team-a -department a")?;

    let login = |user: &str, flags: &[&str]| {
        let laptop = Laptop::new(&cluster)?;
        let browser = format!("{} browser {user}", run.display());
        let output = laptop
            .command()?
            .arg("login")
            .args(flags)
            .env("BROWSER", browser)
            .env("PATH", &path)
            .output()?;
        ensure!(output.status.success(), "{}", text(&output));
        Ok(laptop)
    };
    let (alice, bob) = (login("alice", &[])?, login("bob", &["-device"])?);
    alice.register("-parentID @/a -spiffeID @/a/web")?;
    ensure!(bob.ok("whoami")?.contains("group:corp:team-b"));
    bob.refused("entry show", "needs a role")?;
    ensure!(
        cluster
            .ok("audit search -spiffeID @/a/web")?
            .contains("user:corp:alice")
    );
    cluster.ok("signin end -subject user:alice")?;
    alice.refused("entry show", "chancery login").map(drop)
}

#[test]
fn demo_departments_ends_with_ok() -> anyhow::Result<()> {
    let mut demo = Command::new(root().join("scripts/demo-departments"));
    let ports = chancery_tests::cluster::Ports::reserve()?;
    demo.env("CHANCERY_DEMO_PORT", ports.first().to_string());
    let output = demo.env("CHANCERY_BIN_DIR", bin_dir()?).output()?;
    ensure!(
        output.status.success() && text(&output).contains("demo-departments: ok"),
        "{}",
        text(&output)
    );
    Ok(())
}
