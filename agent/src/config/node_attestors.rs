//! `[node_attestor.…]` for clouds, TPMs, SSH certificates and HTTP. The keys have SPIRE's names.

use chancery_client::attest::azure_imds::AzureImds;
use chancery_client::attest::gcp_iit::GcpIit;
use chancery_client::attest::metadata::Metadata;
use chancery_client::attest::{http_challenge, sshpop, tpm_devid};
use chancery_config::{ConfigFile, absolute_path, integer, other, text};
use toml::Value;

/// A built-in node attestor other than `x509pop` and `k8s_psat`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BuiltIn {
    /// With `ec2_metadata_endpoint`.
    AwsIid(Option<Metadata>),
    GcpIit(GcpIit),
    AzureImds(AzureImds),
    TpmDevId(tpm_devid::Settings),
    SshPop(sshpop::Files),
    HttpChallenge(http_challenge::Settings),
}

impl BuiltIn {
    /// The name of its section.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::AwsIid(_) => "aws_iid",
            Self::GcpIit(_) => "gcp_iit",
            Self::AzureImds(_) => "azure_imds",
            Self::TpmDevId(_) => "tpm_devid",
            Self::SshPop(_) => "sshpop",
            Self::HttpChallenge(_) => "http_challenge",
        }
    }
}

/// Reads the sections. `other` names an attestor that is configured elsewhere.
pub(super) fn read(file: &mut ConfigFile, other: Option<&str>) -> Option<BuiltIn> {
    let all = [
        aws_iid,
        gcp_iit,
        azure_imds,
        tpm_devid,
        sshpop,
        http_challenge,
    ]
    .map(|read| read(file));
    let mut configured = all.into_iter().flatten();
    let first = configured.next()?;
    if let Some(second) = other.or(configured.next().as_ref().map(BuiltIn::name)) {
        file.report(
            "node_attestor",
            format!("has both {} and {second}; remove one", first.name()),
        );
    }
    Some(first)
}

fn metadata(value: Value) -> Result<Metadata, String> {
    Ok(Metadata::parse(value.as_str().unwrap_or_default())?)
}

#[rustfmt::skip]
fn aws_iid(file: &mut ConfigFile) -> Option<BuiltIn> {
    let metadata = file.optional("node_attestor.aws_iid.ec2_metadata_endpoint", other("`http` URL", metadata), "[as in AWS's SDKs](reference/node-attestation.md#endpoints-of-aws)",
        "EC2's instance metadata service. The section `[node_attestor.aws_iid]`, even if empty, selects [this attestor](reference/node-attestation.md#aws_iid).");
    file.has_section("node_attestor.aws_iid").then_some(BuiltIn::AwsIid(metadata))
}

#[rustfmt::skip]
fn gcp_iit(file: &mut ConfigFile) -> Option<BuiltIn> {
    let metadata = file.or("node_attestor.gcp_iit.identity_token_host", other("`host` or `host:port`", metadata), "\"metadata.google.internal\"",
        "Google's metadata server. The section `[node_attestor.gcp_iit]`, even if empty, selects [this attestor](reference/node-attestation.md#gcp_iit).");
    let service_account: String = file.or("node_attestor.gcp_iit.service_account", text(256), "\"default\"",
        "Service account of the instance that the token names.");
    if !service_account.chars().all(|c| c.is_ascii_alphanumeric() || "@._-".contains(c)) {
        file.report("node_attestor.gcp_iit.service_account", "must be \"default\" or the email address of a service account");
    }
    file.has_section("node_attestor.gcp_iit").then_some(BuiltIn::GcpIit(GcpIit { metadata, service_account }))
}

#[rustfmt::skip]
fn azure_imds(file: &mut ConfigFile) -> Option<BuiltIn> {
    let tenant_domain = file.optional("node_attestor.azure_imds.tenant_domain", text(253), "required for [`azure_imds`](reference/node-attestation.md#azure_imds)",
        "Domain of the tenant, as in the servers' `node_attestors.azure_imds.tenants`.");
    let metadata = file.or("node_attestor.azure_imds.metadata_endpoint", other("`http` URL", metadata), "\"http://169.254.169.254\"",
        "Azure's instance metadata service.");
    if !file.has_section("node_attestor.azure_imds") {
        return None;
    }
    let tenant_domain = file.needed("node_attestor.azure_imds.tenant_domain", tenant_domain, "is required")?;
    Some(BuiltIn::AzureImds(AzureImds { metadata, tenant_domain }))
}

#[rustfmt::skip]
fn tpm_devid(file: &mut ConfigFile) -> Option<BuiltIn> {
    const REQUIRED: &str = "required for [`tpm_devid`](reference/node-attestation.md#tpm_devid)";
    let certificate = file.optional("node_attestor.tpm_devid.devid_cert_path", absolute_path(), REQUIRED,
        "PEM file with the DevID certificate, optionally followed by intermediates.");
    let public_blob = file.optional("node_attestor.tpm_devid.devid_pub_path", absolute_path(), REQUIRED,
        "Public blob of the DevID key.");
    let private_blob = file.optional("node_attestor.tpm_devid.devid_priv_path", absolute_path(), REQUIRED,
        "Private blob of the DevID key.");
    let device = file.optional("node_attestor.tpm_devid.tpm_device_path", absolute_path(), "the only TPM in `/dev`",
        "Device of the TPM, or the socket of a software TPM.");
    let devid_password = file.optional("node_attestor.tpm_devid.devid_password_file", absolute_path(), "no password",
        "File with the password of the DevID key.");
    let owner_password = file.optional("node_attestor.tpm_devid.owner_hierarchy_password_file", absolute_path(), "no password",
        "File with the password of the owner hierarchy.");
    let endorsement_password = file.optional("node_attestor.tpm_devid.endorsement_hierarchy_password_file", absolute_path(), "no password",
        "File with the password of the endorsement hierarchy.");
    if !file.has_section("node_attestor.tpm_devid") {
        return None;
    }
    let certificate = file.needed("node_attestor.tpm_devid.devid_cert_path", certificate, "is required");
    let public_blob = file.needed("node_attestor.tpm_devid.devid_pub_path", public_blob, "is required");
    let private_blob = file.needed("node_attestor.tpm_devid.devid_priv_path", private_blob, "is required");
    Some(BuiltIn::TpmDevId(tpm_devid::Settings {
        certificate: certificate?, public_blob: public_blob?, private_blob: private_blob?,
        device, devid_password, owner_password, endorsement_password,
    }))
}

#[rustfmt::skip]
fn sshpop(file: &mut ConfigFile) -> Option<BuiltIn> {
    let host_key = file.or("node_attestor.sshpop.host_key_path", absolute_path(), "\"/etc/ssh/ssh_host_rsa_key\"",
        "Private host key: RSA, ECDSA or Ed25519. The section `[node_attestor.sshpop]`, even if empty, selects [this attestor](reference/node-attestation.md#sshpop).");
    let host_cert = file.or("node_attestor.sshpop.host_cert_path", absolute_path(), "\"/etc/ssh/ssh_host_rsa_key-cert.pub\"",
        "Its OpenSSH host certificate.");
    file.has_section("node_attestor.sshpop").then_some(BuiltIn::SshPop(sshpop::Files { host_key, host_cert }))
}

#[rustfmt::skip]
fn http_challenge(file: &mut ConfigFile) -> Option<BuiltIn> {
    let hostname = file.optional("node_attestor.http_challenge.hostname", text(253), "the host's name",
        "DNS name that the agent proves. The section `[node_attestor.http_challenge]`, even if empty, selects [this attestor](reference/node-attestation.md#http_challenge).");
    let agent_name: String = file.or("node_attestor.http_challenge.agentname", text(32), "\"default\"",
        "Part of the challenge's URL; distinguishes agents behind one reverse proxy.");
    let bind_address = file.optional("node_attestor.http_challenge.bind_address", other("IP address", ip_address), "all addresses",
        "Address on which the agent listens during an attestation.");
    let port = file.or("node_attestor.http_challenge.port", integer(0, 65_535), "0",
        "Port on which the agent listens. 0: any free port.");
    let advertised_port = file.or("node_attestor.http_challenge.advertised_port", integer(0, 65_535), "0",
        "Port that the server connects to, such as that of a reverse proxy. 0: the port on which the agent listens.");
    if !file.has_section("node_attestor.http_challenge") {
        return None;
    }
    if !http_challenge::is_agent_name(&agent_name) {
        file.report("node_attestor.http_challenge.agentname", "must begin with a letter, and have only letters, digits and hyphens");
    }
    let hostname = hostname.unwrap_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned());
    Some(BuiltIn::HttpChallenge(http_challenge::Settings { hostname, agent_name, bind_address, port, advertised_port }))
}

fn ip_address(value: Value) -> Result<std::net::IpAddr, String> {
    let address = value.as_str().and_then(|text| text.parse().ok());
    address.ok_or_else(|| "must be an IP address".into())
}
