//! Nodes that share a token but cannot log in: a wrong PIN, an interrupted login, a token that is
//! missing or does not respond, a missing module. Three real processes; the shim counts the logins.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_pkcs11_shim::{Call, Control, Rule, When};
use chancery_tests::bench::{BACK_LIMIT, Bench, RIGHT};
use chancery_tests::cluster::{LIMIT, eventually, text};

/// A token that locks after three wrong PINs and does not report how many it has counted.
fn quiet() -> Control {
    Control {
        pin_tries: Some(3),
        pin_flags_hidden: true,
        ..Control::default()
    }
}

fn print_duration(what: &str, took: Duration) {
    println!("{what}: {} ms", took.as_millis());
}

/// Every node votes, accepts writes, serves its admin socket and keeps its agent port closed.
async fn all_wait(bench: &Bench, whys: &[&str], round: &str) -> anyhow::Result<()> {
    for (index, why) in whys.iter().enumerate() {
        bench.until_says(index, why).await?;
        ensure!(!bench.nodes[index].is_open(), "an agent port is open");
    }
    for index in 0..whys.len() {
        bench.write(index, &format!("{round}-{index}")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_wrong_pin_is_tried_once_across_nodes_and_restarts() -> anyhow::Result<()> {
    let mut bench = Bench::new(3, "wrong-pin")?;
    bench.set_all(&quiet())?;
    bench.start_all()?;
    let why = "CKR_PIN_INCORRECT";
    all_wait(&bench, &[why; 3], "first").await?;
    ensure!(bench.logins()? == 1, "{} logins", bench.logins()?);
    for round in 0..5 {
        for node in &mut bench.nodes {
            if round % 2 == 0 {
                node.kill()
            } else {
                node.stop()?
            }
        }
        bench.start_all()?;
        all_wait(&bench, &[why; 3], &format!("start-{round}")).await?;
        ensure!(
            bench.logins()? == 1,
            "round {round}: {} logins",
            bench.logins()?
        );
    }
    // The node that tried the PIN records that in a file; the others read it from the replicated
    // registry.
    let tried: Vec<_> = (0..3)
        .filter(|n| {
            bench.nodes[*n]
                .home
                .join("pin.tried")
                .metadata()
                .is_ok_and(|m| m.len() > 0)
        })
        .collect();
    ensure!(tried.len() == 1, "{tried:?}");
    let tried = tried[0];

    // A retry command does not try the same PIN again either, unless the operator forces it.
    let same = bench.cli(tried, &["hsm", "retry"])?;
    ensure!(
        !same.status.success() && text(&same).contains("still holds the PIN that token"),
        "{}",
        text(&same)
    );
    ensure!(bench.logins()? == 1);

    // With the PIN corrected and the node restarted, it still does not log in by itself.
    for node in &mut bench.nodes {
        node.kill();
        node.write_pin(RIGHT)?;
    }
    bench.start_all()?;
    all_wait(&bench, &[why; 3], "corrected").await?;
    ensure!(bench.logins()? == 1, "{} logins", bench.logins()?);

    let retried = bench.cli(tried, &["hsm", "retry"])?;
    let said = text(&retried);
    ensure!(
        retried.status.success() && said.contains("took the PIN. This server signs again"),
        "{said}"
    );
    for index in 0..3 {
        bench.until_open(index, LIMIT).await?;
    }
    ensure!(bench.logins()? == 4, "{} logins", bench.logins()?);
    let log = bench.nodes[tried].log()?;
    let (ordered, done) = ("login_ordered", "the token took the PIN");
    ensure!(
        log.contains(ordered) && log.contains(done),
        "not audited: {log}"
    );
    ensure!(log.contains("uid=") && log.contains("pid="), "{log}");
    for node in &bench.nodes {
        let log = node.log()?;
        ensure!(
            !log.contains("wrong-pin") && !log.contains(RIGHT),
            "a PIN in a log"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_after_a_long_wait_for_the_quorum_is_recorded() -> anyhow::Result<()> {
    // Long enough for more attempts than a node can queue results for.
    const OUTAGE: Duration = Duration::from_secs(20);
    let mut bench = Bench::new(3, RIGHT)?;
    bench.start_all()?;
    for index in 0..3 {
        bench.until_open(index, LIMIT).await?;
    }
    // Gives the first node the results of all logins. Otherwise it waits for them, and claims nothing.
    for index in (0..3).rev() {
        bench.write(index, &format!("before-{index}")).await?;
    }
    for node in &mut bench.nodes {
        node.stop()?;
    }
    bench.start(0)?;
    eventually("an attempt without a quorum", LIMIT, || async {
        Ok(bench
            .not_ready(0)?
            .contains("signing keys cannot be reached")
            .then_some(()))
    })
    .await
    .with_context(|| format!("{:?}\n{}", bench.not_ready(0), bench.logs()))?;
    tokio::time::sleep(OUTAGE).await;
    bench.start(1)?;
    bench.start(2)?;
    for index in 0..3 {
        bench.until_open(index, LIMIT).await?;
    }
    let log = bench.nodes[0].log()?;
    ensure!(!log.contains("cannot be recorded"), "{log}");
    Ok(())
}

/// A cluster whose first node died after its PIN had reached `token`. The others find no token yet.
async fn interrupted(nodes: usize, pin: &str, token: Control) -> anyhow::Result<Bench> {
    let mut bench = Bench::new(nodes, pin)?;
    bench.set_all(&Control {
        token_absent: true,
        ..quiet()
    })?;
    bench.start_all()?;
    all_wait(&bench, &vec!["no token with label"; nodes], "away").await?;
    bench.nodes[0].steering.set(&Control {
        rules: vec![Rule::kills(Call::Login, When::After)],
        ..token
    })?;
    bench.nodes[0].until_dead().await?;
    ensure!(bench.logins()? == 1, "{} logins", bench.logins()?);
    Ok(bench)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_interrupted_once_is_repeated_without_a_command() -> anyhow::Result<()> {
    for nodes in [1, 3] {
        let mut bench = interrupted(nodes, RIGHT, quiet()).await?;
        bench.set_all(&quiet())?;
        bench.start(0)?;
        for index in 0..nodes {
            bench.until_open(index, LIMIT).await?;
        }
        ensure!(bench.nodes[0].log()?.contains("login_repeated"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_interrupted_twice_needs_an_order() -> anyhow::Result<()> {
    let mut bench = interrupted(3, RIGHT, quiet()).await?;
    bench.start(0)?;
    bench.nodes[0].until_dead().await?;
    bench.set_all(&quiet())?;
    bench.start(0)?;
    all_wait(
        &bench,
        &["was interrupted, and its result is unknown"; 3],
        "twice",
    )
    .await?;
    ensure!(bench.logins()? == 2, "{} logins", bench.logins()?);
    let retried = bench.cli(1, &["hsm", "retry"])?;
    ensure!(retried.status.success(), "{}", text(&retried));
    for index in 0..3 {
        bench.until_open(index, LIMIT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_interrupted_with_wrong_pin_does_not_lock_the_token() -> anyhow::Result<()> {
    for (pin_flags_hidden, why, logins) in [
        (false, "USER_PIN_COUNT_LOW", 1),
        (true, "CKR_PIN_INCORRECT", 2),
    ] {
        let token = || Control {
            pin_flags_hidden,
            ..quiet()
        };
        let mut bench = interrupted(1, "wrong-pin", token()).await?;
        bench.set_all(&token())?;
        for _ in 0..2 {
            bench.start(0)?;
            bench.until_says(0, why).await?;
            bench.nodes[0].kill();
        }
        ensure!(bench.logins()? == logins, "{} logins", bench.logins()?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_pin_not_set_yet_is_retried() -> anyhow::Result<()> {
    let mut bench = Bench::new(1, RIGHT)?;
    let not_set = Rule::fails(Call::Login, "CKR_USER_PIN_NOT_INITIALIZED").times(2);
    bench.set_all(&Control {
        rules: vec![not_set],
        ..quiet()
    })?;
    bench.start_all()?;
    bench.until_open(0, LIMIT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_holder_lost_moves_to_another_node() -> anyhow::Result<()> {
    let mut bench = Bench::new(3, RIGHT)?;
    let away = Control {
        token_absent: true,
        ..quiet()
    };
    bench.set_all(&away)?;
    bench.start_all()?;
    all_wait(&bench, &["no token with label"; 3], "away").await?;
    bench.nodes[2].steering.set(&Control {
        rules: vec![Rule::kills(Call::Login, When::Instead)],
        ..quiet()
    })?;
    bench.nodes[2].until_dead().await?;
    for node in &bench.nodes[..2] {
        node.steering.set(&quiet())?;
    }
    for index in 0..2 {
        bench.until_open(index, LIMIT).await?;
    }
    // The token has accepted a PIN since, so the lost node needs no command either.
    bench.set_all(&quiet())?;
    bench.start(2)?;
    bench.until_open(2, LIMIT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_after_wrong_pin_by_another_program_is_not_tried() -> anyhow::Result<()> {
    let mut bench = Bench::new(1, RIGHT)?;
    let stranger = bench.stranger("not-the-pin")?;
    let said = text(&bench.check(&stranger)?);
    ensure!(said.contains("(CKR_PIN_INCORRECT)"), "{said}");
    // A second check does not try the same wrong PIN again: it is recorded beside the PIN file.
    let said = text(&bench.check(&stranger)?);
    ensure!(bench.logins()? == 1, "{said}");

    bench.start(0)?;
    let why = "reports an earlier wrong PIN (USER_PIN_COUNT_LOW); no login tried";
    bench.until_says(0, why).await?;
    bench.nodes[0].kill();
    bench.start(0)?;
    bench.until_says(0, why).await?;
    ensure!(bench.logins()? == 1, "{} logins", bench.logins()?);

    let made = bench.init()?;
    ensure!(text(&made).contains("is there already; nothing was changed."));
    let retried = bench.cli(0, &["hsm", "retry"])?;
    ensure!(retried.status.success(), "{}", text(&retried));
    bench.until_open(0, LIMIT).await?;
    ensure!(bench.logins()? == 2, "{} logins", bench.logins()?);
    let again = text(&bench.cli(0, &["hsm", "retry"])?);
    ensure!(
        again.contains("is in use by this server; nothing was tried"),
        "{again}"
    );
    ensure!(bench.logins()? == 2);
    Ok(())
}

/// Calls that need the CA keys answer UNAVAILABLE.
fn unavailable(bench: &Bench, index: usize) -> anyhow::Result<()> {
    let id = "spiffe://example.org/x";
    for args in [
        &["x509", "mint", "-spiffeID", id][..],
        &["jwt", "mint", "-spiffeID", id, "-audience", "a"],
    ] {
        let said = text(&bench.cli(index, args)?);
        ensure!(said.contains("code = Unavailable"), "{args:?}: {said}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_token_keeps_nodes_voting_and_signing_resumes() -> anyhow::Result<()> {
    let mut bench = Bench::new(3, RIGHT)?;
    let away = Control {
        token_absent: true,
        keys_hidden_until_initialised: true,
        ..Control::default()
    };
    let why = "no token with label \"shared\"";
    // A new cluster, with the token missing on all nodes.
    bench.set_all(&away)?;
    bench.start_all()?;
    all_wait(&bench, &[why; 3], "never").await?;
    unavailable(&bench, 0)?;
    bench.set_all(&Control::default())?;
    for index in 0..3 {
        print_duration(
            "first keys after the token was added",
            bench.until_open(index, LIMIT).await?,
        );
    }

    // One node of a running cluster.
    bench.nodes[2].stop()?;
    bench.nodes[2].steering.set(&away)?;
    bench.start(2)?;
    bench.until_says(2, why).await?;
    ensure!(!bench.nodes[2].is_open() && bench.nodes[0].is_open());
    bench.write(2, "one-away").await?;
    unavailable(&bench, 2)?;
    ensure!(bench.nodes[2].log()?.contains(why), "not in the log");
    bench.nodes[2].steering.set(&Control::default())?;
    print_duration(
        "agent port of one node after its token returned",
        bench.until_open(2, BACK_LIMIT).await?,
    );

    // All nodes at once.
    for node in &mut bench.nodes {
        node.kill();
        node.steering.set(&away)?;
    }
    bench.start_all()?;
    all_wait(&bench, &[why; 3], "all-away").await?;
    let began = Instant::now();
    bench.set_all(&Control::default())?;
    for index in 0..3 {
        bench.until_open(index, BACK_LIMIT).await?;
        print_duration(
            "agent port of all nodes after the token returned",
            began.elapsed(),
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_authority_leader_without_token_is_created_by_others() -> anyhow::Result<()> {
    let mut bench = Bench::new(3, RIGHT)?;
    // This node bootstraps the cluster and leads, unless a slow machine makes it lose an election.
    bench.nodes[0].steering.set(&Control {
        token_absent: true,
        ..Control::default()
    })?;
    let began = Instant::now();
    bench.start_all()?;
    for index in [1, 2] {
        bench.until_open(index, LIMIT).await?;
    }
    print_duration("agent ports without the leader's token", began.elapsed());
    ensure!(!bench.nodes[0].is_open());
    bench.nodes[0].steering.set(&Control::default())?;
    bench.until_open(0, BACK_LIMIT).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hanging_or_missing_module_keeps_nodes_voting() -> anyhow::Result<()> {
    let mut bench = Bench::new(3, RIGHT)?;
    bench.start_all()?;
    for index in 0..3 {
        bench.until_open(index, LIMIT).await?;
    }
    for call in [Call::Initialize, Call::GetSlotList, Call::OpenSession] {
        bench.nodes[1].kill();
        bench.nodes[1].steering.set(&Control {
            rules: vec![Rule::hangs(call)],
            ..Control::default()
        })?;
        bench.start(1)?;
        bench
            .until_says(1, "has not answered since this server started")
            .await?;
        ensure!(!bench.nodes[1].is_open());
        bench.write(1, &format!("{call:?}").to_lowercase()).await?;
        unavailable(&bench, 1)?;
        bench.nodes[1].steering.set(&Control::default())?;
        let took = bench.until_open(1, BACK_LIMIT).await?;
        print_duration(&format!("agent port after C_{call:?} came back"), took);
    }

    bench.nodes[1].stop()?;
    let module = bench.dir.path().join("libtoken.so");
    bench.configure(1, &module)?;
    bench.start(1)?;
    bench.until_says(1, "no PKCS#11 module at").await?;
    std::fs::write(&module, "not a library")?;
    bench
        .until_says(1, "is not a usable PKCS#11 module")
        .await?;
    bench.write(1, "no-module").await?;
    let shim = chancery_pkcs11_shim::module_path().context("the shim is not built")?;
    let copy = module.with_extension("copy");
    std::fs::copy(shim, &copy)?;
    std::fs::rename(copy, &module)?;
    print_duration(
        "agent port after the module was installed",
        bench.until_open(1, BACK_LIMIT).await?,
    );
    Ok(())
}
