//! Malformed CSRs and public keys, and CSRs without proof of possession.

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::agent::v1 as agent_api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::server::svid::v1::{BatchNewX509svidRequest, NewX509svidParams};
use chancery_tests::agent::{attest_call, key_and_csr, sign_keys};
use rcgen::PublicKeyData as _;
use tonic::Code;

use super::site::{Site, refusal};

/// Description, bytes, and the text that follows `malformed CSR: `.
fn malformed() -> anyhow::Result<Vec<(&'static str, Vec<u8>, &'static str)>> {
    let (_, good) = key_and_csr()?;
    let mut trailing = good.clone();
    trailing.push(0);
    // Fixed bytes without a pattern, so that a failure can be repeated.
    let random = (0u32..512).map(|i| i.wrapping_mul(2_654_435_761).to_be_bytes()[0]);
    Ok(vec![
        (
            "a CSR cut short",
            good[..good.len() - 1].to_vec(),
            "input ends inside a value",
        ),
        (
            "half a CSR",
            good[..good.len() / 2].to_vec(),
            "input ends inside a value",
        ),
        ("one byte", vec![0x30], "input ends inside a value"),
        (
            "random bytes",
            random.collect(),
            "length is not in DER form",
        ),
        ("a trailing byte", trailing, "trailing data"),
        ("100 KiB", vec![0x30; 100 << 10], "larger than 65536 bytes"),
    ])
}

#[tokio::test]
async fn malformed_csr_is_refused_with_cause() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let agent = site.agent().await?;
    let entry_id = site.entry_of(&agent, "/web").await?;
    let channel = agent.connect(&site.node().api).await?;
    agent.post_status(channel.clone()).await?;
    let watch = site.watch().await?;

    // Workload SVIDs: the malformed item is refused, the valid items beside it are signed.
    for (what, csr, text) in malformed()? {
        let item = |csr| NewX509svidParams {
            entry_id: entry_id.clone(),
            csr,
        };
        let params = vec![item(key_and_csr()?.1), item(csr), item(key_and_csr()?.1)];
        let answer = SvidClient::new(channel.clone())
            .batch_new_x509svid(BatchNewX509svidRequest { params })
            .await;
        let results = answer
            .with_context(|| format!("BatchNewX509SVID with {what}"))?
            .into_inner()
            .results;
        let [first, bad, last] = results.as_slice() else {
            anyhow::bail!("{} results", results.len())
        };
        ensure!(
            first.svid.is_some() && last.svid.is_some(),
            "{what} made the valid items fail"
        );
        ensure!(bad.svid.is_none(), "{what} was signed");
        let status = bad.status.clone().unwrap_or_default();
        assert_eq!(
            (status.code, status.message.as_str()),
            (3, format!("malformed CSR: {text}").as_str()),
            "{what}"
        );
        watch.unchanged(what).await?;
    }

    // Agent SVID: attestation with the same join token still succeeds.
    let token = site.cluster.token(site.node()).await?;
    for (what, csr, text) in malformed()? {
        let params = agent_api::AgentX509svidParams { csr: csr.clone() };
        let request = agent_api::RenewAgentRequest {
            params: Some(params),
        };
        let renewed = AgentClient::new(channel.clone()).renew_agent(request).await;
        let attested = attest_call(site.anonymous().await?, &token, csr).await;
        for status in [refusal(what, renewed)?, refusal(what, attested)?] {
            let wanted = format!("failed to parse CSR: {text}");
            assert_eq!(
                (status.code(), status.message()),
                (Code::InvalidArgument, wanted.as_str()),
                "{what}"
            );
        }
        watch.unchanged(what).await?;
    }
    attest_call(site.anonymous().await?, &token, key_and_csr()?.1)
        .await
        .context("the refused CSR used up the join token")?;
    Ok(())
}

#[tokio::test]
async fn csr_with_invalid_signature_is_refused() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let agent = site.agent().await?;
    let entry_id = site.entry_of(&agent, "/web").await?;
    let channel = agent.connect(&site.node().api).await?;
    let watch = site.watch().await?;

    // The last byte belongs to the signature's `s`, so the DER structure stays valid.
    let (_, mut csr) = key_and_csr()?;
    let last = csr.last_mut().context("an empty CSR")?;
    *last ^= 1;
    let item = |csr: &[u8]| NewX509svidParams {
        entry_id: entry_id.clone(),
        csr: csr.to_vec(),
    };
    let params = vec![item(&csr), item(&[]), item(&key_and_csr()?.1)];
    let answer = SvidClient::new(channel)
        .batch_new_x509svid(BatchNewX509svidRequest { params })
        .await?;
    let results = answer.into_inner().results;
    let statuses: Vec<_> = results
        .iter()
        .map(|r| r.status.clone().unwrap_or_default())
        .collect();
    assert_eq!(
        (statuses[0].code, statuses[0].message.as_str()),
        (3, "invalid CSR signature: signature does not verify")
    );
    assert_eq!(
        (statuses[1].code, statuses[1].message.as_str()),
        (3, "missing CSR")
    );
    assert_eq!((statuses[2].code, statuses[2].message.as_str()), (0, "OK"));
    let signed: Vec<_> = results.iter().map(|r| r.svid.is_some()).collect();
    assert_eq!(signed, [false, false, true]);
    watch.unchanged_for_administrators().await
}

#[tokio::test]
async fn sign_keys_invalid_key_is_refused_and_the_others_are_signed() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let agent = site.agent().await?;
    let entry_id = site.entry_of(&agent, "/web").await?;
    let channel = agent.connect(&site.node().api).await?;
    let good =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.subject_public_key_info();
    let mut off_curve = good.clone();
    *off_curve.last_mut().context("an empty key")? ^= 1;
    let cases = [
        (off_curve, "public_key: invalid elliptic curve point"),
        (Vec::new(), "missing public key"),
        (
            [&good[..], &[0]].concat(),
            "public_key: malformed public key: trailing data",
        ),
        (
            good[..40].to_vec(),
            "public_key: malformed public key: input ends inside a value",
        ),
    ];
    for (key, text) in cases {
        let keys = [(&entry_id, &key), (&entry_id, &good)];
        let results = sign_keys(channel.clone(), &keys).await?;
        let [bad, signed] = results.as_slice() else {
            anyhow::bail!("{} results", results.len())
        };
        let status = bad.as_ref().err().context(text)?;
        assert_eq!((status.code, status.message.as_str()), (3, text));
        let svid = signed.as_ref().ok().context("the valid key was refused")?;
        let leaf = svid.cert_chain.first().context("an empty chain")?;
        ensure!(leaf.windows(good.len()).any(|bytes| bytes == good));
    }
    Ok(())
}
