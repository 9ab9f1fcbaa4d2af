//! Two Envoy proxies with secrets by SDS.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{LIMIT, eventually, metric};
use chancery_tests::example::{Example, wheel_program};

const SECTION: &str = "guides/agent/envoy.md#envoy";

/// What the requests so far have shown.
#[derive(Default)]
struct Traffic {
    requests: usize,
    /// Serial numbers of the client's SVIDs, as the server saw them.
    serials: BTreeSet<String>,
    failures: Vec<String>,
}

/// One request on a new connection. Returns the serial number of the client's SVID.
fn request(address: &str) -> anyhow::Result<String> {
    let mut stream = std::net::TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
    // Envoy delays closing a connection, so only the head of the response is read.
    let head = BufReader::new(stream)
        .lines()
        .take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let response = head.collect::<Result<Vec<_>, _>>()?;
    let mut lines = response.iter();
    let serial = lines.find_map(|line| line.strip_prefix("x-client: spiffe://example.org/shop "));
    Ok(serial
        .with_context(|| format!("response: {response:?}"))?
        .to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envoy_during_two_rotations_and_an_agent_restart_fails_no_request() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "[metrics]\naddress = '127.0.0.1:8200'\n").await?;
    example.add_program(&wheel_program("envoy")?)?;
    example.run_block("# On a node")?;
    let mut proxies = Vec::new();
    for name in ["web", "shop"] {
        example.write(&format!("/etc/envoy/{name}.yaml"))?;
        let start = example.block(&format!("# As the user {name}"))?;
        let admin = format!("admin: {{address: {{pipe: {{path: {name}.sock}}}}}}");
        let start = format!(
            "{} --concurrency 1 --config-yaml '{admin}'",
            start.trim_end()
        );
        proxies.push(example.spawn(&start)?);
    }
    let curl = example.block("curl")?;
    ensure!(
        example
            .until(&curl)
            .await?
            .contains("x-client: spiffe://example.org/shop")
    );
    let direct = format!("curl -fsSk https://{}/", example.address(8443));
    let as_web = format!(
        "chancery-agent exec -spiffeID spiffe://example.org/web -- sh -c '{direct} --cert $SVID_CERT --key $SVID_KEY'"
    );
    ensure!(
        example.run(&as_web).is_err(),
        "another SPIFFE ID is accepted"
    );
    example.run(&as_web.replace("org/web", "org/shop"))?;

    let (traffic, stop) = (
        Arc::new(Mutex::new(Traffic::default())),
        Arc::new(AtomicBool::new(false)),
    );
    let load = std::thread::spawn({
        let (traffic, stop, address) = (traffic.clone(), stop.clone(), example.address(8080));
        let end = Instant::now() + 4 * LIMIT;
        move || {
            while !stop.load(Ordering::Relaxed) && Instant::now() < end {
                let result = request(&address);
                let mut traffic = traffic.lock().expect("is whole");
                traffic.requests += 1;
                match result {
                    Ok(serial) => drop(traffic.serials.insert(serial)),
                    Err(error) => return traffic.failures.push(format!("{error:#}")),
                }
            }
        }
    });
    let until = async |what: &str, is_reached: &dyn Fn(&Traffic) -> bool| {
        let reached = || async {
            let traffic = traffic.lock().expect("is whole");
            Ok((is_reached(&traffic) || !traffic.failures.is_empty()).then_some(()))
        };
        eventually(what, 2 * LIMIT, reached).await
    };
    let requests = 10_000;
    for step in 1..=3 {
        until("requests", &|traffic| {
            traffic.requests >= step * requests / 4
        })
        .await?;
        let serials = traffic.lock().expect("is whole").serials.len();
        let renewed =
            async || until("a new SVID", &|traffic| traffic.serials.len() > serials).await;
        if step == 2 {
            example.host.kill()?;
            example.host.run_agent(&[])?;
            renewed().await?;
            let streams = || async {
                let open = metric(&example.address(8200), |name| {
                    name.contains("rpc_open{api=\"sds_api\"")
                })?;
                Ok((open == 4.0).then_some(()))
            };
            eventually("all four streams", LIMIT, streams).await?;
            continue;
        }
        let secrets = |proxy| {
            format!(
                "curl -fsS --unix-socket {proxy}.sock 'http://envoy/config_dump?resource=dynamic_active_secrets'"
            )
        };
        // Each proxy has a bundle with two roots.
        let trusted = async || {
            for proxy in ["web", "shop"] {
                let roots = "grep -A1 '\"trust_bundle\"' | grep -o 'LS0t[^\"]*' | base64 -d | grep -c BEGIN";
                example
                    .until(&format!("[ $({} | {roots}) = 2 ]", secrets(proxy)))
                    .await?;
            }
            Ok(())
        };
        let both_renewed = async || {
            renewed().await?;
            // The server has its new SVID when it is the one that the agent serves.
            let served = "chancery-agent exec -spiffeID spiffe://example.org/web -- sh -c 'base64 -w0 $SVID_CERT'";
            example
                .until(&format!("{} | grep -cF \"$({served})\"", secrets("web")))
                .await
                .map(drop)
        };
        example.rotate(trusted, both_renewed).await?;
    }
    let so_far = traffic.lock().expect("is whole").requests;
    until("requests", &|traffic| {
        traffic.requests >= requests.max(so_far + 100)
    })
    .await?;
    stop.store(true, Ordering::Relaxed);
    load.join().ok().context("the load thread panicked")?;
    let Traffic {
        requests,
        serials,
        failures,
    } = std::mem::take(&mut *traffic.lock().expect("is whole"));
    ensure!(
        failures.is_empty(),
        "request {requests}: {failures:?}\n{}",
        example.logs()
    );
    println!(
        "{requests} requests with {} SVIDs, none failed",
        serials.len()
    );
    ensure!(
        !example.host.log().contains("Envoy reported"),
        "{}",
        example.logs()
    );
    drop(proxies);
    example.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envoy_without_the_spiffe_validator_uses_the_plain_context() -> anyhow::Result<()> {
    let mut example =
        Example::start(SECTION, "[sds]\ndisable_spiffe_cert_validation = true\n").await?;
    example.add_program(&wheel_program("envoy")?)?;
    example.run_block("# On a node")?;
    example.write("/etc/envoy/web.yaml")?;
    example.write("/etc/envoy/shop.yaml")?;
    // The server needs the validator for `ALL`, and enables it for itself.
    let validator = "--config-yaml 'node: {metadata: {disable_spiffe_cert_validation: false}}'";
    let admin = "--config-yaml 'admin: {address: {pipe: {path: shop.sock}}}'";
    let mut proxies = Vec::new();
    for (name, flag) in [("web", validator), ("shop", admin)] {
        let start = example.block(&format!("# As the user {name}"))?;
        proxies.push(example.spawn(&format!("{} --concurrency 1 {flag}", start.trim_end()))?);
    }
    let curl = example.block("curl")?;
    example.until(&curl).await?;
    let secrets = example.run("curl -fsS --unix-socket shop.sock 'http://envoy/config_dump?resource=dynamic_active_secrets'")?;
    ensure!(
        secrets.contains("trusted_ca") && !secrets.contains("custom_validator"),
        "{secrets}"
    );
    Ok(())
}
