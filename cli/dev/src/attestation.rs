//! Certificates with which agents, and the nodes of departments, attest by `x509pop`.
//!
//! Unlike a join token, a certificate gives the same agent ID in each run, and still works after
//! the machine was suspended for longer than an agent's SVID lasts.

use std::path::PathBuf;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    KeyUsagePurpose,
};

use crate::Setup;
use crate::cluster::Cluster;
use crate::folder::write;

/// Gives an attested agent the path of [`Credential::agent_path`].
pub(crate) const AGENT_PATH_TEMPLATE: &str = "/{{ .PluginName }}/{{ .Subject.CommonName }}";

/// A certificate and its key. The name is the certificate's common name.
pub(crate) struct Credential {
    name: String,
}

impl Credential {
    /// Of the agent in each cluster.
    pub(crate) fn agent() -> Self {
        let name = "dev".to_owned();
        Self { name }
    }

    /// Of a department's node, which attests to the root cluster.
    pub(crate) fn node(department: char, id: u8) -> Self {
        let name = format!("department-{department}-node-{id}");
        Self { name }
    }

    /// The path of the SPIFFE ID that its holder gets.
    pub(crate) fn agent_path(&self) -> String {
        format!("/spire/agent/x509pop/{}", self.name)
    }

    pub(crate) fn certificate(&self, setup: &Setup) -> PathBuf {
        file(setup, &format!("{}.pem", self.name))
    }

    pub(crate) fn key(&self, setup: &Setup) -> PathBuf {
        file(setup, &format!("{}.key", self.name))
    }
}

/// The certificate of the CA that signed the credentials.
pub(crate) fn ca(setup: &Setup) -> PathBuf {
    file(setup, "ca.pem")
}

/// Creates a CA and all credentials. The CA's key is not stored, so each run creates new ones.
pub(crate) fn write_certificates(setup: &Setup, departments: &[Cluster]) -> anyhow::Result<()> {
    let mut root = parameters("chancery dev", KeyUsagePurpose::KeyCertSign);
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root =
        CertifiedIssuer::self_signed(root, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    write(&ca(setup), &root.pem())?;
    let nodes = departments.iter().flat_map(Cluster::node_credentials);
    for credential in nodes.chain([Credential::agent()]) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut leaf = parameters(&credential.name, KeyUsagePurpose::DigitalSignature);
        leaf.is_ca = IsCa::ExplicitNoCa;
        let certificate = leaf.signed_by(&key, &root)?;
        write(&credential.certificate(setup), &certificate.pem())?;
        write(&credential.key(setup), &key.serialize_pem())?;
    }
    Ok(())
}

/// With rcgen's default validity, which does not end.
pub(crate) fn parameters(name: &str, usage: KeyUsagePurpose) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.key_usages = vec![usage];
    parameters
}

fn file(setup: &Setup, name: &str) -> PathBuf {
    setup.folders.run().join("attestation").join(name)
}
