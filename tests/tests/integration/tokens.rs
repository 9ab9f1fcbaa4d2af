//! PKCS#11 tokens other than a plain SoftHSM. `tests/parts/tokens` runs a cluster on each real one.

mod conformance;

use anyhow::ensure;
use chancery_pkcs11_shim::{Call, Control, Device, Rule};
use chancery_tests::bench::{Bench, RIGHT};
use chancery_tests::cluster::{LIMIT, eventually, text};

/// Waits until a node signs an X.509-SVID.
async fn until_signs(bench: &Bench, index: usize) -> anyhow::Result<()> {
    bench.until_open(index, LIMIT).await?;
    eventually("an X.509-SVID", LIMIT, || async {
        let mint = bench.cli(
            index,
            &["x509", "mint", "-spiffeID", "spiffe://example.org/web"],
        )?;
        ensure!(mint.status.success(), "{}", text(&mint));
        Ok(Some(()))
    })
    .await
}

async fn cluster_signs(control: Control, settings: &str) -> anyhow::Result<()> {
    let mut bench = Bench::configured(3, RIGHT, settings)?;
    bench.set_all(&control)?;
    let check = bench.check(&bench.nodes[0].config())?;
    ensure!(check.status.success(), "{}", text(&check));
    bench.start_all()?;
    for index in 0..3 {
        until_signs(&bench, index).await?;
    }
    let keys = text(&bench.cli(1, &["hsm", "keys"])?);
    ensure!(
        keys.contains("active X.509 authority") && !keys.contains("Missing"),
        "{keys}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_nethsm_with_blank_serial_and_unusual_clock_signs() -> anyhow::Result<()> {
    let control = Control {
        device: Some(Device::NetHsm),
        serial: Some(String::new()),
        clock: Some("09:37:40".into()),
        ..Control::default()
    };
    cluster_signs(control, "ignore_cka_local = true\n").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_token_without_login_signs() -> anyhow::Result<()> {
    let control = Control {
        device: Some(Device::NShield),
        ..Control::default()
    };
    cluster_signs(control, "").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sign_token_replaced_by_its_backup_needs_no_restart() -> anyhow::Result<()> {
    // A node replaces its own authorities if it regards their keys as lost.
    let mut bench = Bench::configured(1, RIGHT, "[issuance]\nauthority_scope = \"per-node\"\n")?;
    bench.start_all()?;
    until_signs(&bench, 0).await?;
    let authorities = |bench: &Bench| anyhow::Ok(text(&bench.cli(0, &["bundle", "show"])?));
    let before = authorities(&bench)?;
    bench.set_all(&Control {
        token_absent: true,
        ..Control::default()
    })?;
    bench.until_says(0, "no token with label").await?;
    bench.set_all(&Control {
        serial: Some("replacement".into()),
        ..Control::default()
    })?;
    until_signs(&bench, 0).await?;
    let keys = text(&bench.cli(0, &["hsm", "keys"])?);
    ensure!(
        keys.contains("token replacement") && !keys.contains("Missing"),
        "{keys}"
    );
    ensure!(authorities(&bench)? == before, "an authority was replaced");
    let log = bench.nodes[0].log()?;
    ensure!(log.matches("token_replaced").count() == 1, "{log}");
    Ok(())
}

/// SoftHSM fails like this while another process that shares the token logs in.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_token_info_fails_once_logs_no_error() -> anyhow::Result<()> {
    const ERROR: &str = "the token cannot be used";
    let failing = |rule| Control {
        rules: vec![rule],
        ..Control::default()
    };
    let rule = || Rule::fails(Call::GetTokenInfo, "CKR_GENERAL_ERROR");
    let mut bench = Bench::new(1, RIGHT)?;
    bench.set_all(&failing(rule().times(1)))?;
    bench.start_all()?;
    until_signs(&bench, 0).await?;
    let log = bench.nodes[0].log()?;
    ensure!(
        log.contains("C_GetTokenInfo") && !log.contains(ERROR),
        "{log}"
    );

    bench.nodes[0].kill();
    bench.set_all(&failing(rule()))?;
    bench.start_all()?;
    eventually("the error of a lasting failure", LIMIT, || async {
        Ok(bench.nodes[0].log()?.contains(ERROR).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_device_error_is_no_wrong_pin_and_is_tried_once() -> anyhow::Result<()> {
    let mut bench = Bench::new(3, RIGHT)?;
    bench.set_all(&Control {
        rules: vec![Rule::fails(Call::Login, "CKR_GENERAL_ERROR")],
        ..Control::default()
    })?;
    for _ in 0..2 {
        bench.nodes.iter_mut().for_each(|node| node.kill());
        bench.start_all()?;
        for index in 0..3 {
            bench.until_says(index, "an error of the device").await?;
        }
        ensure!(bench.logins()? == 1, "{} logins", bench.logins()?);
    }
    bench.set_all(&Control::default())?;
    // The node that tried has its own record, and needs its own order.
    for index in 0..3 {
        eventually("an ordered login", LIMIT, || async {
            let retried = bench.cli(index, &["hsm", "retry"])?;
            ensure!(retried.status.success(), "{}", text(&retried));
            Ok(Some(()))
        })
        .await?;
    }
    for index in 0..3 {
        until_signs(&bench, index).await?;
    }
    Ok(())
}

#[test]
fn hsm_check_failing_step_is_named() -> anyhow::Result<()> {
    let bench = Bench::configured(1, RIGHT, "[issuance]\njwt_key_type = \"ec-p384\"\n")?;
    for (call, wanted) in [
        (
            Call::GenerateKeyPair,
            "CKM_EC_KEY_PAIR_GEN returns CKR_ARGUMENTS_BAD",
        ),
        (Call::Sign, "cannot sign with CKM_ECDSA: C_Sign failed"),
        (Call::DestroyObject, "cannot delete the test key"),
    ] {
        bench.set_all(&Control {
            rules: vec![Rule::fails(call, "CKR_ARGUMENTS_BAD")],
            ..Control::default()
        })?;
        let check = bench.check(&bench.nodes[0].config())?;
        let said = text(&check);
        ensure!(!check.status.success() && !said.contains(RIGHT), "{said}");
        for key_type in ["ec-p256    no: ", "ec-p384    no: "] {
            let mut lines = said.lines();
            ensure!(
                lines.any(|line| line.starts_with(key_type) && line.contains(wanted)),
                "{said}"
            );
        }
    }
    Ok(())
}
