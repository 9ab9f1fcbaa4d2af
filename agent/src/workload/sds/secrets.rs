//! The secrets that a workload receives for the names that it requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::envoy::config::core::v3::{DataSource, TypedExtensionConfig};
use chancery_api::envoy::extensions::transport_sockets::tls::v3 as tls;
use chancery_api::envoy::service::discovery::v3::DiscoveryResponse;
use chancery_client::credentials::Svid;
use chancery_identity::bundle::Bundle;
use prost::Message as _;
use prost_types::Any;
use tonic::Code;
use zeroize::Zeroize as _;

use super::SdsSettings;
use super::request::Proxy;
use crate::files::{certificates_pem, key_pem};
use crate::snapshot::{Identity, Snapshot, has_roots};
use crate::workload::grpc::EncodedMessage;
use crate::workload::messages::{Refusal, domain_id, workload_bundles};

const TYPE_PREFIX: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.";
/// The first release of Envoy with the SPIFFE certificate validator.
const VALIDATOR_SINCE: (u32, u32) = (1, 18);

/// What a proxy requests.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(in crate::workload) struct SecretNames {
    /// Empty means every SVID and bundle, each under its SPIFFE ID.
    names: BTreeSet<String>,
    /// Whether bundles are for the SPIFFE certificate validator.
    has_validator: bool,
    settings: Arc<SdsSettings>,
}

impl SecretNames {
    pub(super) fn new(names: BTreeSet<String>, proxy: Proxy, settings: &Arc<SdsSettings>) -> Self {
        let is_disabled = proxy.disables_validator;
        let is_disabled = is_disabled.unwrap_or(settings.disable_spiffe_cert_validation);
        let is_supported = proxy
            .version
            .is_none_or(|version| version >= VALIDATOR_SINCE);
        Self {
            names,
            has_validator: is_supported && !is_disabled,
            settings: Arc::clone(settings),
        }
    }

    /// The requested ones of a workload's identities.
    pub(in crate::workload) fn with_svid<'a>(&self, all: &[&'a Identity]) -> Vec<&'a Identity> {
        let named = self.identities(all).into_iter();
        named.map(|(_, identity)| identity).collect()
    }

    /// A `DiscoveryResponse` with only the resources. Identities without an SVID, and trust
    /// domains without root certificates, are left out; `None` if no secret remains.
    ///
    /// # Errors
    /// The workload has no secret of a requested name. The messages are SPIRE's.
    pub(in crate::workload) fn message(
        &self,
        snapshot: &Snapshot,
        identities: &[&Identity],
    ) -> Result<Option<EncodedMessage>, Refusal> {
        let (bundles, without_roots): (Vec<_>, Vec<_>) =
            workload_bundles(snapshot, identities).partition(|bundle| has_roots(bundle));
        let mut secrets = self.validation_contexts(&bundles)?;
        let named = self.identities(identities);
        let is_known = |name: &&String| {
            secrets.iter().any(|secret| secret.name == **name)
                || named.iter().any(|(known, _)| known == *name)
                || without_roots
                    .iter()
                    .any(|bundle| domain_id(bundle) == **name)
        };
        let unknown = self.names.iter().filter(|name| !is_known(name));
        let unknown: Vec<_> = unknown.map(|name| format!("{name:?}")).collect();
        if !unknown.is_empty() {
            let unknown = unknown.join(" ");
            let message =
                format!("workload is not authorized for the requested identities [{unknown}]");
            return Err(Refusal(Code::InvalidArgument, message));
        }
        for (name, identity) in named {
            secrets.extend(identity.svid.as_deref().map(|svid| certificate(name, svid)));
        }
        Ok((!secrets.is_empty()).then(|| encode(secrets)))
    }

    /// Whether the first identity is requested as such.
    pub(in crate::workload) fn has_default(&self) -> bool {
        self.names.contains(&self.settings.default_svid_name)
    }

    fn has(&self, spiffe_id: &str) -> bool {
        self.names.is_empty() || self.names.contains(spiffe_id)
    }

    /// The requested identities with their names. Of several with one SPIFFE ID, the first.
    fn identities<'a>(&self, all: &[&'a Identity]) -> Vec<(String, &'a Identity)> {
        let mut seen = BTreeSet::new();
        let by_id = all.iter().map(|&i| (&i.entry.spiffe_id, i));
        let by_id = by_id.filter(|(id, _)| self.has(id) && seen.insert(*id));
        let default = self.names.get(&self.settings.default_svid_name);
        let named = default.zip(all.first().copied()).into_iter().chain(by_id);
        named.map(|(name, i)| (name.clone(), i)).collect()
    }

    /// `bundles` begins with that of the agent's trust domain.
    fn validation_contexts(&self, bundles: &[&Bundle]) -> Result<Vec<tls::Secret>, Refusal> {
        let mut secrets = Vec::new();
        for (at, bundle) in bundles.iter().enumerate() {
            let own = self.names.get(&self.settings.default_bundle_name);
            let own = own.filter(|_| at == 0).cloned();
            let id = Some(domain_id(bundle)).filter(|id| self.has(id));
            for name in own.into_iter().chain(id) {
                secrets.push(validation_context(
                    name,
                    match self.has_validator {
                        true => spiffe_validator(&[bundle]),
                        false => tls::CertificateValidationContext {
                            trusted_ca: inline(bundle.to_pem()),
                            custom_validator_config: None,
                        },
                    },
                ));
            }
        }
        if let Some(name) = self.names.get(&self.settings.default_all_bundles_name) {
            // The default validator would accept every ID from the CAs of every trust domain.
            if !self.has_validator {
                let message = r#"unable to use "SPIFFE validator" on Envoy below 1.17"#;
                return Err(Refusal(Code::Internal, message.into()));
            }
            secrets.push(validation_context(name.clone(), spiffe_validator(bundles)));
        }
        Ok(secrets)
    }
}

fn inline(pem: String) -> Option<DataSource> {
    let inline_bytes = pem.into_bytes();
    Some(DataSource { inline_bytes })
}

fn certificate(name: String, svid: &Svid) -> tls::Secret {
    tls::Secret {
        name,
        tls_certificate: Some(tls::TlsCertificate {
            certificate_chain: inline(certificates_pem(&svid.chain).to_string()),
            private_key: inline(std::mem::take(&mut key_pem(&svid.key))),
        }),
        validation_context: None,
    }
}

fn validation_context(name: String, context: tls::CertificateValidationContext) -> tls::Secret {
    tls::Secret {
        name,
        tls_certificate: None,
        validation_context: Some(context),
    }
}

fn spiffe_validator(bundles: &[&Bundle]) -> tls::CertificateValidationContext {
    let domain = |bundle: &&Bundle| tls::spiffe_cert_validator_config::TrustDomain {
        name: bundle.trust_domain.as_str().to_owned(),
        trust_bundle: inline(bundle.to_pem()),
    };
    let mut trust_domains: Vec<_> = bundles.iter().map(domain).collect();
    trust_domains.sort_by(|a, b| a.name.cmp(&b.name));
    tls::CertificateValidationContext {
        trusted_ca: None,
        custom_validator_config: Some(TypedExtensionConfig {
            name: "envoy.tls.cert_validator.spiffe".into(),
            typed_config: Some(Any {
                type_url: format!("{TYPE_PREFIX}SPIFFECertValidatorConfig"),
                value: tls::SpiffeCertValidatorConfig { trust_domains }.encode_to_vec(),
            }),
        }),
    }
}

/// Encodes the secrets, and wipes the copies of their private keys.
fn encode(secrets: Vec<tls::Secret>) -> EncodedMessage {
    let resources = secrets.into_iter().map(|secret| {
        let value = secret.encode_to_vec();
        if let Some(mut key) = secret.tls_certificate.and_then(|tls| tls.private_key) {
            key.inline_bytes.zeroize();
        }
        let type_url = format!("{TYPE_PREFIX}Secret");
        Any { type_url, value }
    });
    let mut response = DiscoveryResponse {
        resources: resources.collect(),
        ..DiscoveryResponse::default()
    };
    let message = EncodedMessage::new(&response);
    for resource in &mut response.resources {
        resource.value.zeroize();
    }
    message
}
