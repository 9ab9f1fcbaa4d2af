//! Builds the messages that streams return.

use std::collections::BTreeMap;
use std::sync::Arc;

use chancery_api::spire::api::agent::delegatedidentity::v1 as delegated;
use chancery_api::spire::api::types;
use chancery_api::workload as api;
use chancery_client::credentials::Svid;
use chancery_identity::bundle::Bundle;
use chancery_identity::id::SpiffeId;
use chancery_identity::selector::SelectorSet;
use tonic::{Code, Status};
use zeroize::Zeroize as _;

use super::grpc::EncodedMessage;
use super::index::IdentityIndex;
use super::sds::SecretNames;
use crate::entry::Entry;
use crate::snapshot::{Identity, Snapshot, has_roots};

/// The message of [`Refusal::no_identity`].
pub(super) const NO_IDENTITY: &str = "no identity issued";

/// The method of a stream. Responses of the Broker API have the same fields as those of the
/// Workload API.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum StreamKind {
    /// FetchX509SVID: X.509-SVIDs with their keys, and the bundles.
    X509Svids,
    /// The same for a caller that uses only the SVID of this SPIFFE ID.
    X509SvidsFor(String),
    /// FetchX509Bundles: CA certificates.
    X509Bundles,
    /// FetchJWTBundles: keys that verify JWT-SVIDs.
    JwtBundles,
    /// FetchWITSVID: WIT-SVIDs with their keys, of this SPIFFE ID or of all if it is empty.
    WitSvids(String),
    /// FetchWITBundles: keys that verify WIT-SVIDs.
    WitBundles,
    /// SDS: the requested SVIDs and bundles.
    Secrets(Arc<SecretNames>),
    /// X.509-SVIDs for a delegate; possibly none.
    DelegatedSvids,
    /// CA certificates of all trust domains, for a delegate.
    DelegatedX509Bundles,
    /// X.509-SVIDs for a broker; possibly none.
    BrokerSvids,
    /// CA certificates of all trust domains, for a broker.
    BrokerX509Bundles,
    /// JWT keys of all trust domains, for a delegate or a broker.
    AllJwtBundles,
}

/// The error that ends a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusal(pub(super) Code, pub(super) String);

impl Refusal {
    /// SPIRE's error for a workload without an entry.
    pub(super) fn no_identity() -> Self {
        Self(Code::PermissionDenied, NO_IDENTITY.into())
    }
}

impl From<Refusal> for Status {
    fn from(Refusal(code, message): Refusal) -> Self {
        Self::new(code, message)
    }
}

impl StreamKind {
    /// The identities of a workload. SPIRE ignores hints in SDS and for delegates.
    pub(super) fn identities<'a>(
        &self,
        index: &'a IdentityIndex,
        selectors: &SelectorSet,
    ) -> Vec<&'a Identity> {
        let mut identities = match self {
            Self::Secrets(_) | Self::DelegatedSvids => index.all_matching(selectors),
            _ => index.matching(selectors),
        };
        identities.retain(|identity| self.admits(&identity.entry));
        identities
    }

    /// Whether a workload that matches the entry receives it in such a stream.
    pub(super) fn admits(&self, entry: &Entry) -> bool {
        match self {
            Self::DelegatedSvids | Self::BrokerSvids => entry.is_delegable,
            Self::WitSvids(id) => id.is_empty() || entry.spiffe_id == *id,
            _ => true,
        }
    }

    /// Whether the message has the X.509-SVIDs of all identities, in their order.
    pub(super) fn lists_x509_svids(&self) -> bool {
        matches!(
            self,
            Self::X509Svids | Self::X509SvidsFor(_) | Self::DelegatedSvids | Self::BrokerSvids
        )
    }

    /// Whether the caller would use this identity if it were the first.
    pub(super) fn would_use(&self, entry: &Entry) -> bool {
        !matches!(self, Self::X509SvidsFor(id) if *id != entry.spiffe_id)
    }

    pub(super) fn has_wit_svids(&self) -> bool {
        matches!(self, Self::WitSvids(_))
    }

    /// Whether it matters which identity is the first.
    pub(super) fn has_default(&self) -> bool {
        match self {
            Self::Secrets(names) => names.has_default(),
            _ => self.lists_x509_svids() || self.has_wit_svids(),
        }
    }

    /// Those of the identities whose X.509-SVIDs the message contains.
    pub(super) fn with_svid<'a>(&self, identities: &[&'a Identity]) -> Vec<&'a Identity> {
        match self {
            Self::Secrets(names) => names.with_svid(identities),
            _ if self.lists_x509_svids() => identities.to_vec(),
            _ => Vec::new(),
        }
    }

    /// The message for a workload with these identities. Those without an SVID are left out;
    /// `None` if no SVID remains.
    ///
    /// # Errors
    /// The workload may not receive this stream.
    pub(super) fn message(
        &self,
        snapshot: &Snapshot,
        identities: &[&Identity],
        allow_unauthenticated_verifiers: bool,
    ) -> Result<Option<EncodedMessage>, Refusal> {
        let needs_identity = match self {
            Self::X509Svids | Self::X509SvidsFor(_) => true,
            Self::X509Bundles | Self::JwtBundles | Self::WitBundles => {
                !allow_unauthenticated_verifiers
            }
            _ => false,
        };
        if needs_identity && identities.is_empty() {
            return Err(Refusal::no_identity());
        }
        let of_workload = || workload_bundles(snapshot, identities);
        let x509_bundles = |bundles| {
            let crl = Vec::new();
            EncodedMessage::new(&api::X509BundlesResponse { crl, bundles })
        };
        let jwt_bundles = |bundles| EncodedMessage::new(&api::JwtBundlesResponse { bundles });
        let message = match self {
            // An empty message would make a verifier drop the keys that it has.
            Self::JwtBundles | Self::WitBundles | Self::AllJwtBundles
                if snapshot.lacks_token_keys =>
            {
                return Ok(None);
            }
            Self::X509Svids | Self::X509SvidsFor(_) | Self::BrokerSvids => {
                let mut response = x509_svids(snapshot, identities);
                if response.svids.is_empty() && !identities.is_empty() {
                    return refusal_of_all(identities).map_or(Ok(None), Err);
                }
                let message = EncodedMessage::new(&response);
                for svid in &mut response.svids {
                    svid.x509_svid_key.zeroize();
                }
                message
            }
            Self::DelegatedSvids => return Ok(delegated_svids(snapshot, identities)),
            Self::Secrets(names) => return names.message(snapshot, identities),
            Self::X509Bundles => x509_bundles(x509_by_id(of_workload())),
            Self::BrokerX509Bundles => x509_bundles(x509_by_id(snapshot.bundles())),
            Self::DelegatedX509Bundles => {
                let ca_certificates = x509_by_id(snapshot.bundles());
                EncodedMessage::new(&delegated::SubscribeToX509BundlesResponse { ca_certificates })
            }
            Self::JwtBundles => jwt_bundles(by_id(of_workload(), jwt_bundle)),
            Self::WitBundles => {
                let bundles = by_id(of_workload(), Bundle::to_wit_jwks);
                EncodedMessage::new(&api::WitBundlesResponse { bundles })
            }
            // They are not in the snapshot; see `wit::message`.
            Self::WitSvids(_) => return Ok(None),
            Self::AllJwtBundles => jwt_bundles(by_id(snapshot.bundles(), jwt_bundle)),
        };
        Ok(Some(message))
    }
}

/// The server's error, if it refuses to sign for each of the identities.
fn refusal_of_all(identities: &[&Identity]) -> Option<Refusal> {
    let errors: Option<Vec<_>> = identities.iter().map(|i| i.error.as_ref()).collect();
    let error = *errors?.first()?;
    Some(Refusal(error.code, error.message.clone()))
}

fn delegated_svids(snapshot: &Snapshot, identities: &[&Identity]) -> Option<EncodedMessage> {
    let svids = identities.iter().filter_map(|identity| {
        let svid = identity.svid.as_deref()?;
        Some(delegated::X509svidWithKey {
            x509_svid: Some(types::X509svid {
                cert_chain: svid.chain.clone(),
                id: id_message(&svid.id),
                expires_at: svid.expires_at,
                hint: identity.entry.hint.clone(),
            }),
            x509_svid_key: svid.key.to_vec(),
        })
    });
    let federated = snapshot.federated_with(identities).filter(|b| has_roots(b));
    let mut response = delegated::SubscribeToX509sviDsResponse {
        x509_svids: svids.collect(),
        federates_with: federated.map(domain_id).collect(),
    };
    let message = EncodedMessage::new(&response);
    for svid in &mut response.x509_svids {
        svid.x509_svid_key.zeroize();
    }
    (!response.x509_svids.is_empty() || identities.is_empty()).then_some(message)
}

/// A SPIFFE ID as SPIRE's APIs send it.
pub(crate) fn id_message(id: &str) -> Option<types::Spiffeid> {
    let id = SpiffeId::parse(id).ok()?;
    Some(types::Spiffeid {
        trust_domain: id.trust_domain_name().to_owned(),
        path: id.path().to_owned(),
    })
}

fn x509_svids(snapshot: &Snapshot, identities: &[&Identity]) -> api::X509svidResponse {
    let bundle = x509_bundle(&snapshot.bundle);
    let message = |identity: &&Identity, svid: &Svid| api::X509svid {
        spiffe_id: svid.id.clone(),
        x509_svid: svid.chain.concat(),
        x509_svid_key: svid.key.to_vec(),
        bundle: bundle.clone(),
        hint: identity.entry.hint.clone(),
    };
    let svids = identities.iter();
    let svids = svids.filter_map(|identity| Some(message(identity, identity.svid.as_deref()?)));
    api::X509svidResponse {
        svids: svids.collect(),
        crl: Vec::new(),
        federated_bundles: x509_by_id(snapshot.federated_with(identities)),
    }
}

fn x509_bundle(bundle: &Bundle) -> Vec<u8> {
    bundle.roots().concat()
}

fn jwt_bundle(bundle: &Bundle) -> Vec<u8> {
    bundle.to_jwks().into_bytes()
}

/// `spiffe://` and the name of the bundle's trust domain.
pub(super) fn domain_id(bundle: &Bundle) -> String {
    format!("spiffe://{}", bundle.trust_domain)
}

fn x509_by_id<'a>(bundles: impl Iterator<Item = &'a Bundle>) -> BTreeMap<String, Vec<u8>> {
    by_id(bundles.filter(|bundle| has_roots(bundle)), x509_bundle)
}

fn by_id<'a, T>(
    bundles: impl Iterator<Item = &'a Bundle>,
    form: fn(&Bundle) -> T,
) -> BTreeMap<String, T> {
    let pairs = bundles.map(|bundle| (domain_id(bundle), form(bundle)));
    pairs.collect()
}

/// The bundle of the agent's trust domain, then those that the identities federate with.
pub(super) fn workload_bundles<'a>(
    snapshot: &'a Snapshot,
    identities: &[&Identity],
) -> impl Iterator<Item = &'a Bundle> + use<'a> {
    std::iter::once(&*snapshot.bundle).chain(snapshot.federated_with(identities))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::testing::Host;

    #[test]
    fn message_with_token_keys_waits_for_the_bundle_even_after_an_unlock() {
        let mut snapshot = Snapshot::clone(&Host::default().snapshot());
        std::sync::Arc::make_mut(&mut snapshot.bundle).jwt_authorities = Vec::new();
        // A cluster that signs no tokens sends a bundle without keys too.
        for lacks_token_keys in [true, false] {
            snapshot.lacks_token_keys = lacks_token_keys;
            let is_sent =
                |kind: StreamKind| matches!(kind.message(&snapshot, &[], true), Ok(Some(_)));
            assert!(is_sent(StreamKind::X509Bundles));
            for kind in [
                StreamKind::JwtBundles,
                StreamKind::WitBundles,
                StreamKind::AllJwtBundles,
            ] {
                assert_eq!(is_sent(kind), !lacks_token_keys);
            }
        }
    }
}
