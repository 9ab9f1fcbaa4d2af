//! The formats of `exec`, and a converted configuration of spiffe-helper.

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_tests::example::Example;
use chancery_tests::notify::Manager;
use serde_json::Value;

const SECTION: &str = "guides/agent/files.md#run-exec";

fn entry(example: &Example, verb: &str, flags: &str) -> anyhow::Result<String> {
    example.run(&format!(
        "chancery entry {verb} -entryID web -parentID spiffe://example.org{} -spiffeID spiffe://example.org/web \
         -selector unix:uid:$(id -u) {flags}",
        example.host.parent()
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_with_the_examples_of_its_page_writes_and_renews_every_format() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "").await?;
    example.write("/etc/spiffe-helper/helper.conf")?;
    let helper = example.block("chancery-agent migrate helper")?;
    let helper = example.spawn(&helper.replace(
        "helper.sh\nexec",
        "helper.sh\nsed -i s/0.0.0.0/127.0.0.1/ helper.sh\nexec",
    ))?;
    let health = example.address(8080);
    let status = |page, code| {
        format!("[ $(curl -s -o /dev/null -w '%{{http_code}}' http://{health}/{page}) = {code} ]")
    };
    example.until(&status("live", 200)).await?;
    example.run(&status("ready", 500))?;
    entry(&example, "create", "-jwtSVIDTTL 8")?;
    example.until(&status("ready", 200)).await?;
    example.run(
        "cd run/certs; openssl verify -CAfile ca.crt -untrusted tls.crt tls.crt; cp token ../first",
    )?;
    // The command runs again, because the token is renewed.
    example
        .until("[ $(wc -l < run/renewals) -ge 2 ] && ! cmp -s run/first run/certs/token")
        .await?;
    example
        .until("chancery-agent api validate jwt -audience vault -svid $(cat run/certs/token)")
        .await?;
    let modes = example.run("cd run/certs; stat -c '%n %a' *")?;
    ensure!(
        modes == "ca.crt 644\njwt_bundle.json 600\ntls.crt 644\ntls.key 600\ntoken 600\n",
        "{modes}"
    );
    drop(helper);

    let listed = example.run_block("(umask 077")?;
    ensure!(
        listed.contains("svid, ") && listed.contains("PrivateKeyEntry"),
        "{listed}"
    );
    ensure!(
        listed.contains("ca-0, ") && listed.contains("trustedCertEntry"),
        "{listed}"
    );
    example.run("openssl pkcs12 -in svid/svid.p12 -passin file:password -nodes -nocerts | openssl pkey | cmp - svid/svid.key")?;
    ensure!(example.run("stat -c '%U:%G %a' svid/svid.p12")? == "root:www-data 640\n");
    let bundles: Value = serde_json::from_str(&example.run("cat run/certs/jwt_bundle.json")?)?;
    let own = STANDARD.decode(bundles["example.org"].as_str().context("a bundle")?)?;
    ensure!(own == std::fs::read(example.path("svid/keys.json"))?);
    example.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_with_a_pid_file_signals_that_process_after_each_renewal() -> anyhow::Result<()> {
    let example = Example::start(SECTION, "").await?;
    entry(&example, "create", "")?;
    let _exec = example.spawn("exec chancery-agent exec -write svid -pidFile pid -signal USR1")?;
    // It starts after `exec`, which tries again.
    example.until("test -e svid/svid.pem").await?;
    let _other = example.spawn(
        "trap 'cp svid/svid.pem seen' USR1; echo $$ > pid; while :; do sleep 60 & wait || :; done",
    )?;
    example
        .until("cmp seen svid/svid.pem && cp seen first")
        .await?;
    entry(&example, "update", "-dns web.example.org")?;
    example
        .until("cmp seen svid/svid.pem && ! cmp -s seen first")
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_renewal_ends_no_runtime_by_default_and_signals_on_request() -> anyhow::Result<()> {
    let example = Example::start(SECTION, "").await?;
    entry(&example, "create", "")?;
    chancery_tests::go::build("tests/interop/hangup", &example.path("program"))?;
    let script = chancery_tests::cluster::root().join("tests/interop/hangup/check.sh");
    example.run(&format!(
        "bash {} spiffe://example.org{}",
        script.display(),
        example.host.parent()
    ))?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_under_systemd_is_ready_after_the_files_unless_the_command_reports()
-> anyhow::Result<()> {
    let example = Example::start(SECTION, "").await?;
    let manager = Manager::listen()?;
    let exec = format!(
        "NOTIFY_SOCKET={} exec chancery-agent exec",
        manager.address().display()
    );
    let _files = example.spawn(&format!("{exec} -write svid"))?;
    ensure!(manager.until("Waiting for an identity")?.len() == 1);
    entry(&example, "create", "")?;
    manager.until("READY=1")?;
    ensure!(example.path("svid/svid.key").exists());

    example.run(&format!("{exec} -notify -- true"))?;
    manager.until("READY=1")?;

    example.run(&format!("{exec} -- true"))?;
    example.run(&format!("{exec} -write once -once"))?;
    std::os::unix::net::UnixDatagram::unbound()?.send_to(b"end", manager.address())?;
    ensure!(manager.until("end")? == ["end"]);
    Ok(())
}
