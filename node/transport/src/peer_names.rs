//! Resolves the addresses of peers, and keeps the results for DNS outages.
//!
//! An address that belongs to another host by then does no harm, because peers check each other's keys.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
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

/// The last addresses of each `host:port`. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct PeerNames(Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>);

impl PeerNames {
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
        let known = lock(&self.0).get(address).cloned();
        let (names, address) = (self.clone(), address.to_owned());
        let task = tokio::spawn(async move {
            let found = lookup.await;
            names.record(address, &found);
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

    fn record(&self, address: String, found: &io::Result<Vec<SocketAddr>>) {
        let mut names = lock(&self.0);
        match found {
            Ok(found) => {
                PEER_NAME_UNRESOLVED.clear(&address);
                names.insert(address, found.clone());
                if names.len() > NAMES_MAX {
                    names.pop_first();
                }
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
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
