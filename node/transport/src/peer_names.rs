//! Resolves the addresses of peers, and keeps the results for DNS outages, also across restarts.
//!
//! An address that belongs to another host by then does no harm, because peers check each other's keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use chancery_conditions::catalogue::members::PEER_NAME_UNRESOLVED;

/// Time limit of a lookup.
const LIMIT: Duration = Duration::from_secs(3);
/// The same if there is an earlier result. The lookup continues, for the next connection.
const LIMIT_IF_KNOWN: Duration = Duration::from_millis(250);
/// Most names that are kept.
const NAMES_MAX: usize = 256;
/// Most bytes that are read from the file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Name of the file in the data directory. It has a JSON object with the addresses of each `host:port`.
pub const PEER_ADDRESSES_FILE: &str = "peer-addresses";

type Addresses = BTreeMap<String, Vec<SocketAddr>>;

/// The last addresses of each `host:port`. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct PeerNames {
    known: Arc<Mutex<Addresses>>,
    /// Locked while the file is written.
    file: Option<Arc<tokio::sync::Mutex<PathBuf>>>,
}

impl PeerNames {
    /// Starts with the addresses in this data directory, and saves new ones there.
    pub(super) fn stored_in(data_dir: &Path) -> Self {
        let path = data_dir.join(PEER_ADDRESSES_FILE);
        let known = read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "cannot read the stored addresses of peers; using only DNS");
            }
            Addresses::new()
        });
        Self {
            known: Arc::new(Mutex::new(known)),
            file: Some(Arc::new(path.into())),
        }
    }

    pub(super) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(numeric) = address.parse() {
            return Ok(vec![numeric]);
        }
        let lookup = tokio::net::lookup_host(address.to_owned());
        self.resolve_by(address, async { Ok(lookup.await?.collect()) })
            .await
    }

    async fn resolve_by(
        &self,
        address: &str,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let known = lock(&self.known).get(address).cloned();
        let (names, address) = (self.clone(), address.to_owned());
        let task = tokio::spawn(async move {
            let found = lookup.await;
            if names.record(address, &found) {
                tokio::spawn(names.save());
            }
            found
        });
        let limit = if known.is_some() {
            LIMIT_IF_KNOWN
        } else {
            LIMIT
        };
        match tokio::time::timeout(limit, task).await {
            Ok(found) => found?.or_else(|error| known.ok_or(error)),
            Err(_) => {
                known.ok_or_else(|| io::Error::new(io::ErrorKind::TimedOut, "DNS does not answer"))
            }
        }
    }

    /// Returns whether the addresses have changed. DNS servers often change only their order.
    fn record(&self, address: String, found: &io::Result<Vec<SocketAddr>>) -> bool {
        let mut names = lock(&self.known);
        match found {
            Ok(found) => {
                PEER_NAME_UNRESOLVED.clear(&address);
                let before = names.insert(address, found.clone()).unwrap_or_default();
                if names.len() > NAMES_MAX {
                    names.pop_first();
                }
                BTreeSet::from_iter(&before) != BTreeSet::from_iter(found)
            }
            Err(error) => {
                let effect = match names.contains_key(&address) {
                    true => "its last address is used",
                    false => "no earlier address is known",
                };
                PEER_NAME_UNRESOLVED.note(
                    &address,
                    format!("cannot resolve {address}, and {effect}: {error}"),
                );
                false
            }
        }
    }

    async fn save(self) {
        let Some(file) = self.file else { return };
        let path = file.lock_owned().await;
        let json = serde_json::json!(*lock(&self.known)).to_string();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = chancery_base::replace_file(&path, json.as_bytes()) {
                tracing::warn!(path = %path.display(), %error, "cannot save the addresses of peers; a restart will need DNS");
            }
        });
    }
}

fn read(path: &Path) -> io::Result<Addresses> {
    let mut json = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn resolve_after_a_restart_without_dns_returns_the_stored_address() {
        let dir = tempfile::tempdir().unwrap();
        let resolve = async |found: io::Result<Vec<SocketAddr>>| {
            let names = PeerNames::stored_in(dir.path());
            names.resolve_by("b.test:1", async { found }).await.ok()
        };
        let outage = || Err(io::Error::other("no such name"));
        let path = dir.path().join(PEER_ADDRESSES_FILE);
        std::fs::write(&path, "damaged").unwrap();
        assert_eq!(resolve(outage()).await, None);
        let host = vec![SocketAddr::from(([10, 0, 0, 1], 1))];
        resolve(Ok(host.clone())).await;
        while read(&path).is_err() {
            tokio::task::yield_now().await;
        }
        assert_eq!(resolve(outage()).await, Some(host));
    }

    #[tokio::test(start_paused = true)]
    async fn resolve_failing_or_slow_dns_returns_the_last_address() {
        let names = PeerNames::default();
        let host = |number: u8| vec![SocketAddr::from(([10, 0, 0, number], 1))];
        let resolve = async |seconds, answer: Option<u8>| {
            let lookup = async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                answer
                    .map(host)
                    .ok_or_else(|| io::Error::other("no such name"))
            };
            names.resolve_by("a.test:1", lookup).await.ok()
        };
        let is_reported = || {
            chancery_conditions::current()
                .iter()
                .any(|c| c.subject == "a.test:1")
        };
        assert_eq!(resolve(0, None).await, None);
        assert_eq!(resolve(2, Some(1)).await, Some(host(1)));
        assert!(!is_reported());
        assert_eq!(resolve(0, None).await, Some(host(1)));
        assert!(is_reported());
        assert_eq!(resolve(5, Some(2)).await, Some(host(1)));
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(
            resolve(0, None).await,
            Some(host(2)),
            "the slow answer counts"
        );
    }
}
