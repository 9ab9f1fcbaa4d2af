//! SVIDs and join tokens of other clusters.

use anyhow::{Context as _, ensure};
use chancery_tests::agent::{Agent, Svid, attest_call, key_and_csr};
use chancery_tests::cluster::{LIMIT, eventually};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use tonic::Code;

use super::site::{Site, refusal};

/// Fails if the site serves an agent with this SVID, or if its log does not contain
/// `reason`: the client receives only the TLS alert.
async fn turned_away(site: &Site, agent: &Agent, reason: &str) -> anyhow::Result<()> {
    // With TLS 1.3 a client learns that its certificate was refused only after its handshake.
    if let Ok(channel) = agent.connect(&site.node().api).await {
        let status = refusal("a foreign certificate", agent.post_status(channel).await)?;
        let source = std::error::Error::source(&status);
        ensure!(
            source.is_some_and(|e| e.is::<tonic::transport::Error>()),
            "a service answered: {status:?}"
        );
    }
    eventually(&format!("{reason:?} in the log"), LIMIT, || async {
        let log = std::fs::read_to_string(&site.node().log)?;
        Ok(log
            .lines()
            .any(|l| l.contains("connection refused") && l.contains(reason))
            .then_some(()))
    })
    .await
    .with_context(|| site.cluster.logs())
}

#[tokio::test]
async fn agent_of_other_cluster_fails_tls_handshake() -> anyhow::Result<()> {
    let (site, other) = (Site::shared().await?, Site::start_in("other.org")?);
    let foreign = other.agent().await?;
    let known = site.agent().await?;
    let watch = site.watch().await?;

    // The agent has this cluster's bundle, but presents an SVID of the other cluster.
    let visitor = Agent {
        trust: known.trust.clone(),
        // The log has one line a minute for each source.
        source: Some([127, 0, 0, 2].into()),
        ..foreign.clone()
    };
    turned_away(&site, &visitor, &foreign.svid.id).await?;
    watch.unchanged("an SVID of another trust domain").await?;

    // An SVID with valid fields, signed by an unknown authority.
    let forged = Agent {
        svid: forged(&known.svid.id)?,
        source: Some([127, 0, 0, 3].into()),
        ..known.clone()
    };
    turned_away(&site, &forged, "UnknownIssuer").await?;
    watch.unchanged("an SVID of an unknown authority").await?;

    // Server authentication: an agent of this trust domain refuses a server of another.
    let error = known
        .connect(&other.node().api)
        .await
        .err()
        .context("a foreign server was trusted")?;
    let said = format!("{error:#}");
    ensure!(said.contains("UnknownIssuer"), "{said}");
    known
        .round(&site.node().api)
        .await
        .context("an agent of this cluster was refused")?;
    watch.unchanged_for_administrators().await
}

#[tokio::test]
async fn join_token_of_other_cluster_is_refused() -> anyhow::Result<()> {
    let (site, other) = (Site::shared().await?, Site::start_in("other.org")?);
    let token = site.cluster.token(site.node()).await?;
    let (watch, watch_other) = (site.watch().await?, other.watch().await?);

    // An agent that is configured for this trust domain does not send its join token to a
    // server of another.
    let sent = Agent::attest(&other.node().api, &site.trust()?, &token, None).await;
    let said = format!("{:#}", sent.err().context("attested at a foreign server")?);
    ensure!(said.contains("cannot connect"), "{said}");
    watch_other
        .unchanged("an agent that closed the connection")
        .await?;

    // An agent that trusts the other server presents a join token that is unknown there.
    let refused = attest_call(other.anonymous().await?, &token, key_and_csr()?.1).await;
    let refused = refusal("a foreign token", refused)?;
    let text = "failed to attest: join token does not exist or has already been used";
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::InvalidArgument, text)
    );
    watch_other.unchanged("a foreign token").await?;
    watch.unchanged_for_administrators().await?;

    // The refused attempts have not used up the token.
    attest_call(site.anonymous().await?, &token, key_and_csr()?.1)
        .await
        .context("the token was refused by its own cluster")?;
    Ok(())
}

/// A valid SVID with this SPIFFE ID, signed by an unknown authority.
fn forged(id: &str) -> anyhow::Result<Svid> {
    let authority_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut authority = CertificateParams::new(Vec::new())?;
    authority.distinguished_name = DistinguishedName::new();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    authority.subject_alt_names = vec![SanType::URI("spiffe://example.org".try_into()?)];
    let issuer = Issuer::new(authority, authority_key);

    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut leaf = CertificateParams::new(Vec::new())?;
    leaf.distinguished_name = DistinguishedName::new();
    leaf.subject_alt_names = vec![SanType::URI(id.try_into()?)];
    leaf.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyAgreement,
    ];
    leaf.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    leaf.use_authority_key_identifier_extension = true;
    leaf.is_ca = IsCa::ExplicitNoCa;
    let certificate = leaf.signed_by(&key, &issuer)?;
    let chain = vec![certificate.der().to_vec()];
    Ok(Svid {
        id: id.into(),
        chain,
        key: key.serialize_der(),
        expires_at: i64::MAX,
    })
}
