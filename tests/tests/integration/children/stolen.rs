//! What an attacker can do with the CA key of a downstream cluster.

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::entry::v1::CountEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types;
use chancery_tests::agent::{Agent, Svid};
use chancery_tests::cluster::Node;
use rcgen::{CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber};
use tonic::{Code, Status};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{Child, parent_with_agent, workload};

/// An SVID with the SPIFFE ID of `like`, signed with the CA key of a downstream cluster.
fn forged(like: &Agent, ca_key: &[u8], ca_chain: &[Vec<u8>]) -> anyhow::Result<Agent> {
    let ca = ca_chain.first().context("a CA")?;
    let ca_key = KeyPair::try_from(ca_key)?;
    let issuer = Issuer::from_ca_cert_der(&ca.as_slice().into(), ca_key)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let like_it = X509Certificate::from_der(like.svid.chain.first().context("a leaf")?)?;
    params.serial_number = Some(SerialNumber::from_slice(like_it.1.raw_serial()));
    params.subject_alt_names = vec![SanType::URI(like.svid.id.as_str().try_into()?)];
    let leaf = params.signed_by(&key, &issuer)?;
    let mut chain = vec![leaf.der().to_vec()];
    chain.extend_from_slice(ca_chain);
    let svid = Svid {
        id: like.svid.id.clone(),
        chain,
        key: key.serialize_der(),
        ..like.svid
    };
    Ok(Agent {
        svid,
        ..like.clone()
    })
}

async fn count_entries(caller: &Agent, node: &Node) -> anyhow::Result<Result<i32, Status>> {
    let mut client = EntryClient::new(caller.connect(&node.api).await?);
    let answer = client.count_entries(CountEntriesRequest::default()).await;
    Ok(answer.map(|answer| answer.into_inner().count))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downstream_ca_key_cannot_act_as_administrator_agent_or_server() -> anyhow::Result<()> {
    let (cluster, agent) = parent_with_agent().await?;
    let node = &cluster.nodes()[0];
    let department = Child::below(&cluster, &agent, "/payments", "").await?;
    let operator = types::Entry {
        admin: true,
        ..cluster.entry(agent.path(), "/operator")
    };
    let (_, operator) = workload(&cluster, &agent, operator).await?;
    let (ca_key, ca_chain) = department.request_ca(node).await?;
    ensure!(count_entries(&operator, node).await?? == 2);

    // The TLS handshake succeeds, because the forged SVID chains to the root.
    let as_operator = forged(&operator, &ca_key, &ca_chain)?;
    let refused = count_entries(&as_operator, node).await?.err();
    let refused = refused.context("a downstream CA forged an administrator")?;
    ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");

    // The same with the serial number, which is not secret.
    let as_agent = forged(&agent, &ca_key, &ca_chain)?;
    let refused = as_agent.sync(as_agent.connect(&node.api).await?).await;
    let refused = refused.err().context("a downstream CA forged an agent")?;
    ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");

    let as_department = Child {
        caller: forged(&department.caller, &ca_key, &ca_chain)?,
        ..department
    };
    let refused = as_department.request_ca(node).await.err();
    let refused = refused.context("a forged SVID obtained another CA certificate")?;
    let status = refused.downcast_ref::<Status>().context("a status")?;
    ensure!(status.code() == Code::PermissionDenied, "{status:?}");
    let refused = as_department.publish(node, "forged").await.err();
    let refused = refused.context("a forged SVID published a JWT key")?;
    let status = refused.downcast_ref::<Status>().context("a status")?;
    ensure!(status.code() == Code::PermissionDenied, "{status:?}");
    Ok(())
}
