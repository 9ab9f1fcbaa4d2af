//! Both programs under SPIRE's names, with SPIRE's files at their default paths.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::process::{Child, Command, Output};

use anyhow::{Context as _, ensure};
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{LIMIT, Ports, bin_dir, eventually, kill, text};
use chancery_tests::tls::Trust;
use rustix::process::Signal;

/// A folder as SPIRE's release archive has it.
struct Installation {
    dir: tempfile::TempDir,
    ports: Ports,
}

/// Killed when the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Installation {
    fn new() -> anyhow::Result<Self> {
        let (dir, ports) = (tempfile::tempdir()?, Ports::reserve()?);
        let port = ports.for_spire_config();
        let server = format!(
            r#"server {{ bind_address = "127.0.0.1" bind_port = "{port}" trust_domain = "a.test" data_dir = "./.data"
                socket_path = "private/api.sock" }}
            plugins {{
                DataStore "sql" {{ plugin_data {{ database_type = "sqlite3" connection_string = "./.data/db" }} }}
                KeyManager "disk" {{ plugin_data {{ keys_path = "./.data/keys.json" }} }}
            }}"#
        );
        let agent = format!(
            r#"agent {{ server_address = "127.0.0.1" server_port = "{port}" trust_domain = "a.test" data_dir = "./.data"
                socket_path = "public/api.sock" trust_bundle_path = "bundle.pem" join_token = "$TOKEN" }}
            plugins {{
                NodeAttestor "join_token" {{ plugin_data {{}} }}
                KeyManager "disk" {{ plugin_data {{ directory = "./.data" }} }}
                WorkloadAttestor "unix" {{ plugin_data {{}} }}
            }}"#
        );
        for (role, program, conf) in [
            ("server", "chancery", server),
            ("agent", "chancery-agent", agent),
        ] {
            let folder = dir.path().join("conf").join(role);
            std::fs::create_dir_all(&folder)?;
            std::fs::write(folder.join(format!("{role}.conf")), conf)?;
            for name in [format!("spire-{role}"), program.to_owned()] {
                symlink(bin_dir()?.join(program), dir.path().join(name))?;
            }
        }
        Ok(Self { dir, ports })
    }

    fn command(&self, line: &str) -> Command {
        let (program, arguments) = line.split_once(' ').unwrap_or((line, ""));
        let mut command = Command::new(self.dir.path().join(program));
        command
            .args(arguments.split_whitespace())
            .current_dir(&self.dir);
        command
    }

    fn output(&self, line: &str) -> anyhow::Result<Output> {
        Ok(self.command(line).output()?)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        let output = self.output(line)?;
        ensure!(output.status.success(), "{line}: {}", text(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Starts `line`, and waits until the command `check` succeeds.
    async fn start(&self, line: &str, token: &str, check: &str) -> anyhow::Result<Running> {
        let log = self.dir.path().join("log");
        let file = File::options().append(true).create(true).open(&log)?;
        let running = Running(
            self.command(line)
                .env("TOKEN", token)
                .stderr(file)
                .spawn()?,
        );
        let started = eventually(check, LIMIT, || async { self.run(check).map(Some) }).await;
        started.with_context(|| std::fs::read_to_string(log).unwrap_or_default())?;
        Ok(running)
    }
}

#[tokio::test]
async fn run_with_spire_files_serves_svids_and_continues_after_conversion() -> anyhow::Result<()> {
    let spire = Installation::new()?;
    let admin = |verb: &str| format!("spire-server {verb} -socketPath private/api.sock");
    let _server = spire
        .start("spire-server run", "", &admin("healthcheck"))
        .await?;
    std::fs::write(
        spire.dir.path().join("bundle.pem"),
        spire.run(&admin("bundle show"))?,
    )?;
    let token = spire.run(&admin("token generate -spiffeID spiffe://a.test/host"))?;
    let token = token.split_whitespace().nth(1).context("a token")?;
    let uid = rustix::process::getuid().as_raw();
    spire.run(&admin(&format!(
        "entry create -parentID spiffe://a.test/host -spiffeID spiffe://a.test/web -selector unix:uid:{uid}"
    )))?;
    let fetch = "spire-agent api fetch x509 -socketPath public/api.sock";
    let mut agent = spire
        .start("spire-agent run -expandEnv -logLevel DEBUG", token, fetch)
        .await?;
    ensure!(spire.run(fetch)?.contains("spiffe://a.test/web"));
    kill(agent.0.id(), Signal::TERM)?;
    ensure!(agent.0.wait()?.success());

    // The token is used up, so this works only with the state of the first run.
    spire.run("chancery-agent migrate config conf/agent/agent.conf -out agent.toml")?;
    spire
        .start("chancery-agent run -config agent.toml", "", fetch)
        .await?;
    Ok(())
}

#[tokio::test]
async fn first_run_over_the_database_of_spire_needs_a_flag() -> anyhow::Result<()> {
    let spire = Installation::new()?;
    let data = spire.dir.path().join(".data");
    std::fs::create_dir(&data)?;
    std::fs::write(data.join("db"), "")?;
    let refused = spire.output("spire-server run")?;
    let said = text(&refused);
    ensure!(
        !refused.status.success() && said.contains("chancery migrate"),
        "{said}"
    );
    ensure!(!data.join("chancery").exists());
    let check = "spire-server healthcheck -socketPath private/api.sock";
    for run in ["spire-server run -startEmpty", "spire-server run"] {
        spire.start(run, "", check).await?;
    }
    Ok(())
}

#[tokio::test]
async fn log_of_refused_call_names_the_caller_at_level_error() -> anyhow::Result<()> {
    let spire = Installation::new()?;
    let admin = |verb: &str| format!("spire-server {verb} -socketPath private/api.sock");
    // As in SPIRE, this address stands for both IP versions.
    let run = "spire-server run -bindAddress 0.0.0.0 -logLevel ERROR";
    let _server = spire.start(run, "", &admin("healthcheck")).await?;
    let trust = Trust::from_pem("a.test", spire.run(&admin("bundle show"))?)?;
    let token = spire.run(&admin("token generate"))?;
    let token = token.split_whitespace().nth(1).context("a token")?;
    let address = format!("127.0.0.1:{}", spire.ports.for_spire_config());
    let agent = Agent::attest(&address, &trust, token, None).await?;
    spire.run(&admin(&format!("agent evict -spiffeID {}", agent.svid.id)))?;
    ensure!(agent.sync(agent.connect(&address).await?).await.is_err());

    let line = eventually("the refusal in the log", LIMIT, || async {
        let log = std::fs::read_to_string(spire.dir.path().join("log"))?;
        let line = log
            .lines()
            .find(|line| line.contains("Agent is not attested"));
        Ok(line.map(str::to_owned))
    })
    .await?;
    for field in [
        &format!(" caller_id=\"{}\"", agent.svid.id),
        " caller_addr=\"127.0.0.1:",
        " method=SyncAuthorizedEntries",
        " service=entry.v1.Entry",
    ] {
        ensure!(line.contains(field), "{field} is missing: {line}");
    }
    Ok(())
}

#[test]
fn commands_with_spire_files_have_spire_exit_codes_and_name_the_right_program() -> anyhow::Result<()>
{
    let spire = Installation::new()?;
    std::fs::write(spire.dir.path().join("bad.toml"), "a = 1\n\tb = c\n")?;
    #[rustfmt::skip]
    let cases = [
        ("spire-agent validate", 0, "SPIRE agent configuration file is valid.\n"),
        ("spire-agent validate -config missing", 1, "SPIRE agent configuration file is invalid: missing"),
        ("spire-agent validate -insecureBootstrap=false -logLevel loud -logLevel warn", 0, "is valid"),
        ("spire-agent validate -disableWorkloadAPI", 1, "agent.disable_workload_api: "),
        ("spire-agent run -odd", 1, "--odd"),
        ("spire-agent -v", 0, "chancery-agent "),
        ("spire-agent odd", 127, "odd"),
        ("spire-agent run -h", 0, "-trustBundleUrl"),
        ("spire-agent run -config conf/server/server.conf", 1, "SPIRE's server"),
        ("spire-server run -config conf/agent/agent.conf", 1, "SPIRE's agent"),
        ("chancery-agent run", 2, "--config"),
        ("chancery-agent validate -config conf/agent/agent.conf", 1, "`chancery-agent migrate config"),
        ("chancery-agent migrate config conf/server/server.conf", 1, "`chancery migrate config"),
        ("chancery-agent validate -config bad.toml", 1, "\n    2 |  b = c\n"),
        ("chancery validate -config bad.toml", 1, "\n    2 |  b = c\n"),
    ];
    for (line, code, expected) in cases {
        let output = spire.output(line)?;
        let said = text(&output);
        ensure!(
            output.status.code() == Some(code) && said.contains(expected),
            "{line}: {}: {said}",
            output.status
        );
    }
    Ok(())
}
