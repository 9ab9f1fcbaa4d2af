//! Keeps a client with its own cluster.
//!
//! Nested clusters share their roots and the server's SPIFFE ID, and two Kubernetes clusters may give
//! their pods the same names. So the address of a member can lead to a valid server of another cluster.
//! The cluster that accepts an agent's stream sends its ID. The agent names that ID, as an ALPN
//! protocol, in each handshake at a learned address, and servers of other clusters refuse the handshake.
//! SPIRE's servers ignore it. This prevents accidents; it does not stop a hostile downstream CA.

use std::io;

use chancery_conditions::catalogue::process::SERVER_OF_OTHER_CLUSTER;
use rustls::AlertDescription::AccessDenied;
use serde::{Deserialize, Serialize};
use tonic::metadata::MetadataMap;

use super::{Address, Servers, Shared, lock};
use crate::state::Store;
use crate::version;

const ID_HEADER: &str = "chancery-first-cluster-id";
const ADDRESS_HEADER: &str = "chancery-external-address";
const WINDOW_HEADER: &str = "chancery-return-within";
/// Prefixes of ALPN protocol names. A cluster ID follows.
const ONLY: &str = "chancery-only-cluster-";
const NOT: &str = "chancery-not-cluster-";
/// A protocol name has at most 255 bytes.
const ID_BYTES_MAX: usize = 128;

/// What a cluster reports about itself. Empty until a server has reported it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCluster {
    /// Its oldest ID, which it still accepts after a restore from any of its backups.
    pub first_id: String,
    /// Its `api.external_address`.
    pub external_address: Option<String>,
    /// Its `agents.return_within` in seconds, or this agent's own window if that is longer.
    pub return_within: Option<u32>,
}

impl KnownCluster {
    /// Adds the values to a response.
    pub fn write(self, metadata: &mut MetadataMap) {
        let window = self.return_within.map(|seconds| seconds.to_string());
        for (name, value) in [
            (ID_HEADER, Some(self.first_id)),
            (ADDRESS_HEADER, self.external_address),
            (WINDOW_HEADER, window),
        ] {
            if let Some(Ok(value)) = value.map(|value| value.parse()) {
                metadata.insert(name, value);
            }
        }
    }

    fn read(metadata: &MetadataMap) -> Option<Self> {
        let text = |name: &str| Some(metadata.get(name)?.to_str().ok()?.to_owned());
        Some(Self {
            first_id: text(ID_HEADER)?,
            external_address: text(ADDRESS_HEADER),
            return_within: text(WINDOW_HEADER).and_then(|seconds| seconds.parse().ok()),
        })
    }
}

/// Whether the response to `Watch.Subscribe` is from a server that is too old for this program.
/// Servers that name no cluster are older than all that name their version.
pub fn is_server_too_old(response: &MetadataMap) -> bool {
    !response.contains_key(ID_HEADER) || version::is_too_old(response)
}

/// Whether a client that offers this ALPN protocol wants another cluster than the one with `ids`.
pub fn excludes<'a>(protocol: &[u8], mut ids: impl Iterator<Item = &'a String>) -> bool {
    let mut has = |wanted: &[u8]| ids.any(|id| id.as_bytes() == wanted);
    match protocol.strip_prefix(ONLY.as_bytes()) {
        Some(id) => !has(id),
        None => protocol.strip_prefix(NOT.as_bytes()).is_some_and(has),
    }
}

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the address leads to a server of the wrong cluster; correct the address or DNS")]
pub(super) struct OtherCluster;

#[doc(hidden)]
impl Servers {
    /// The cluster of the members.
    pub fn cluster(&self) -> Option<KnownCluster> {
        lock(&self.shared.names).cluster.clone()
    }

    /// With `None`, nothing confirms the members' addresses, so the configured ones come first.
    pub fn set_cluster(&self, cluster: Option<KnownCluster>) {
        lock(&self.shared.names).cluster = cluster;
        self.shared.update_nodes();
    }

    /// Takes the cluster from the response to `Watch.Subscribe`, and saves it in the background.
    pub fn learn_cluster(&self, response: &MetadataMap, store: &Store) {
        if let Some(cluster) = KnownCluster::read(response)
            && self.cluster().as_ref() != Some(&cluster)
        {
            self.set_cluster(Some(cluster.clone()));
            let store = store.clone();
            tokio::task::spawn_blocking(move || store.save_cluster(&cluster));
        }
    }

    /// Never connects to this cluster, not even at a configured address.
    pub fn exclude_cluster(&self, id: String) {
        lock(&self.shared.names).excluded_id = id;
    }
}

impl Shared {
    /// The ALPN protocols that say which cluster may answer at `address`.
    pub(super) fn cluster_protocols(&self, address: &Address) -> Vec<Vec<u8>> {
        let names = lock(&self.names);
        let only = names
            .cluster
            .as_ref()
            .filter(|_| !names.is_configured(address));
        only.map(|cluster| (ONLY, &cluster.first_id))
            .into_iter()
            .chain([(NOT, &names.excluded_id)])
            .filter(|(_, id)| (1..=ID_BYTES_MAX).contains(&id.len()))
            .map(|(prefix, id)| format!("{prefix}{id}").into_bytes())
            .collect()
    }

    /// Explains and reports a handshake that the server refused because of those protocols.
    pub(super) fn handshake_error(&self, address: &Address, error: io::Error) -> io::Error {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        if cause != Some(&rustls::Error::AlertReceived(AccessDenied))
            || self.cluster_protocols(address).is_empty()
        {
            return error;
        }
        let names = lock(&self.names);
        let name = format!("{}:{}", address.host, address.port);
        if names.is_configured(address) {
            SERVER_OF_OTHER_CLUSTER.note(
                &name,
                format!("{name} leads to this cluster, not to its parent"),
            );
        } else if !names.is_outside() {
            SERVER_OF_OTHER_CLUSTER.note(
                &name,
                format!("{name} leads to another cluster and is not used"),
            );
        }
        io::Error::other(OtherCluster)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn is_server_too_old_unless_it_names_its_cluster() {
        let mut response = MetadataMap::new();
        assert!(is_server_too_old(&response));
        KnownCluster::default().write(&mut response);
        assert!(!is_server_too_old(&response));
    }

    #[test]
    fn return_within_is_read_from_the_response_and_missing_in_older_files() {
        let cluster = KnownCluster {
            return_within: Some(0),
            ..KnownCluster::default()
        };
        let mut response = MetadataMap::new();
        cluster.clone().write(&mut response);
        assert_eq!(KnownCluster::read(&response), Some(cluster));
        let older = serde_json::from_str(r#"{"first_id":"","external_address":null}"#);
        assert_eq!(older.ok(), Some(KnownCluster::default()));
    }

    proptest! {
        #[test]
        fn excludes_only_for_the_two_prefixes_and_counts_past_ids(ids in prop::collection::vec("[ab]{2}", 0..4), id in "[ab]{2}", other: Vec<u8>) {
            prop_assert_eq!(excludes(format!("{ONLY}{id}").as_bytes(), ids.iter()), !ids.contains(&id));
            prop_assert_eq!(excludes(format!("{NOT}{id}").as_bytes(), ids.iter()), ids.contains(&id));
            prop_assert!(!excludes(&other, ids.iter()));
        }
    }
}
