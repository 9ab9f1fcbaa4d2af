//! The `systemd` attestor on a real D-Bus, with recorded responses of systemd. `make test-parts`
//! runs it with systemd itself.

use anyhow::{Context as _, ensure};
use chancery_tests::example::Example;
use futures::TryStreamExt as _;
use serde_json::Value;
use zbus::connection::Builder;
use zbus::{MessageStream, ObjectPath, Variant};

const SECTION: &str = "guides/register-a-workload.md#systemd-services";
const RECORDED: &str = include_str!("../../../vectors/systemd.json");

/// Answers as systemd did for the recorded service, whichever process the caller names.
async fn replay(address: String) -> anyhow::Result<()> {
    let recorded: Value = serde_json::from_str(RECORDED)?;
    let answer = |name: &str| {
        recorded[name]["data"]
            .as_str()
            .or(recorded[name]["data"][0].as_str())
    };
    let unit = answer("GetUnitByPID").context("a unit")?;
    let bus = Builder::address(address.as_str()).name("org.freedesktop.systemd1");
    let mut calls = bus.build_message_stream().await?;
    let bus = zbus::Connection::from(&calls);
    while let Some(call) = MessageStream::try_next(&mut calls).await? {
        let (header, body) = (call.header(), call.body());
        match header.member().map(|member| member.as_str()) {
            Some("GetUnitByPID") => {
                body.deserialize::<u32>()?;
                bus.reply(&header, &ObjectPath::try_from(unit)?).await?;
            }
            Some("Get") if header.path().is_some_and(|path| path.as_str() == unit) => {
                let (interface, property): (String, String) = body.deserialize()?;
                ensure!(interface == "org.freedesktop.systemd1.Unit");
                bus.reply(&header, &Variant::new(answer(&property).context(property)?))
                    .await?;
            }
            _ => {}
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn systemd_attestor_returns_the_unit_also_after_the_bus_restarts() -> anyhow::Result<()> {
    let section = "[workload_attestor.systemd]\nbus_address = 'unix:path=/run/bus'\n";
    let mut example = Example::start(SECTION, section).await?;
    let entry = example
        .block("# On a node")?
        .replace("-1 -spiffeID", " -spiffeID");
    example.run(&entry.replace(&example.path("etc").display().to_string(), "/etc"))?;
    let fetch = "chancery-agent api fetch x509 -timeout 10s";
    let address = format!("unix:path={}", example.path("run/bus").display());
    for _ in 0..2 {
        // Without the bus the unit is unknown, so the call waits.
        let waited = example.run(&fetch.replace("10s", "3s")).err();
        ensure!(
            waited.is_some_and(|error| error.to_string().contains("no response from the agent"))
        );
        let bus = example.spawn(&format!(
            "exec dbus-daemon --session --nofork --address={address}"
        ))?;
        example.until("test -S run/bus").await?;
        let systemd = tokio::spawn(replay(address.clone()));
        ensure!(
            example
                .until(fetch)
                .await?
                .contains("spiffe://example.org/report")
        );
        drop(bus);
        systemd.abort();
    }
    example.host.logged("cannot connect to D-Bus").await?;
    Ok(())
}
