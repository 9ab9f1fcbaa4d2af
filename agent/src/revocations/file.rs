//! Stores the revocations, because a node without a quorum sends entries, but no revocations.
//!
//! The file holds one message of the nodes' stream. An empty list has no file. A damaged file is renamed,
//! and until a server has sent the complete list, that name tells later starts that revocations are missing.

use std::io;
use std::path::Path;
use std::time::Duration;

use chancery_api::chancery::swarm::v1::WatchRevocationsResponse;
use chancery_base::replace_file;
use chancery_conditions::catalogue::agent::LOCKS_NOT_STORED;
use chancery_identity::id::SpiffeId;
use prost::Message as _;

use super::{Record, Revocations, State};
use crate::list_file::write_each;

const FILE: &str = "revocations.pb";
const DAMAGED_FILE: &str = "revocations.pb.damaged";
const SUBJECT: &str = "revocations";
/// Minters may revoke all the time, and each change rewrites the file. This limits the load on the disk.
const BYTES_PER_MILLISECOND: u64 = 250;

impl Revocations {
    /// Continues with the list in this folder, and stores each change there. Needs a tokio runtime.
    pub(crate) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let revocations = Self::default();
        let damaged = data_dir.join(DAMAGED_FILE);
        let mut is_damaged = damaged.exists();
        match read(&path) {
            // Only a node can say that the list is complete.
            Ok(stored) => revocations.apply(WatchRevocationsResponse {
                current: false,
                ..stored
            }),
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "cannot read the revocations; waiting for a server to send them");
                LOCKS_NOT_STORED.raise(SUBJECT, format!("cannot read {}: {error}", path.display()));
                // If this fails, the file stays until the complete list replaces it.
                let _ = std::fs::rename(&path, &damaged);
                is_damaged = true;
            }
        }
        revocations
            .0
            .send_modify(|state| state.is_damaged = is_damaged);
        let latest = revocations.0.subscribe();
        let changes = latest.borrow().unsaved.subscribe();
        tokio::spawn(write_each(path, SUBJECT, changes, move |path: &Path| {
            let state = latest.borrow();
            let message = message(&state);
            let is_complete = !state.is_damaged;
            drop(state);
            let pause = write(path, &message)?;
            if is_complete {
                remove(&damaged)?;
            }
            Ok(pause)
        }));
        revocations
    }
}

fn message(state: &State) -> WatchRevocationsResponse {
    let mut message = WatchRevocationsResponse {
        issuer_prefix: state.issuer_prefix.clone(),
        ..WatchRevocationsResponse::default()
    };
    for record in state.list.all() {
        match record {
            Record::Revoked(revocation) => message.revocations.push(revocation.clone()),
            Record::Withdrawn(withdrawal) => message.withdrawals.push(withdrawal.clone()),
        }
    }
    message
}

fn read(path: &Path) -> io::Result<WatchRevocationsResponse> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    let stored = WatchRevocationsResponse::decode(bytes.as_slice()).map_err(io::Error::other)?;
    let revoked = stored.revocations.iter().map(|record| &record.id);
    let withdrawn = stored.withdrawals.iter().map(|record| &record.id);
    for id in revoked.chain(withdrawn) {
        SpiffeId::parse(id).map_err(io::Error::other)?;
    }
    Ok(stored)
}

fn remove(path: &Path) -> io::Result<()> {
    match path.exists() {
        true => std::fs::remove_file(path),
        false => Ok(()),
    }
}

/// Returns the pause before the next write.
fn write(path: &Path, message: &WatchRevocationsResponse) -> io::Result<Duration> {
    if message.revocations.is_empty() && message.withdrawals.is_empty() {
        remove(path)?;
        return Ok(Duration::ZERO);
    }
    let bytes = message.encode_to_vec();
    replace_file(path, &bytes)?;
    Ok(Duration::from_millis(
        bytes.len() as u64 / BYTES_PER_MILLISECOND,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::revocations::tests::{message, minted_id};

    async fn until_removed(path: &Path) {
        let removed = async {
            while path.exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let removed = tokio::time::timeout(Duration::from_secs(60), removed).await;
        removed.expect("is removed");
    }

    #[tokio::test]
    async fn open_damaged_file_doubts_ai_agents_until_a_server_sends_the_list() -> io::Result<()> {
        for bytes in [
            b"\xff\xff".to_vec(),
            message(&["/invalid"], false).encode_to_vec(),
        ] {
            let dir = tempfile::tempdir()?;
            std::fs::write(dir.path().join(FILE), bytes)?;
            assert!(
                Revocations::open(dir.path())
                    .is_in_doubt(&minted_id())
                    .await
            );
            let restarted = Revocations::open(dir.path());
            assert!(restarted.is_in_doubt(&minted_id()).await);
            restarted.apply(message(&["a"], true));
            assert!(!restarted.is_in_doubt(&minted_id()).await);
            until_removed(&dir.path().join(DAMAGED_FILE)).await;
            assert!(Revocations::open(dir.path()).is_revoked("spiffe://example.org/a"));
        }
        Ok(())
    }

    #[tokio::test]
    async fn open_damaged_file_in_a_cluster_without_swarms_removes_it() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join(FILE), b"\xff\xff")?;
        Revocations::open(dir.path()).set_has_swarms(false);
        until_removed(&dir.path().join(DAMAGED_FILE)).await;
        assert!(!dir.path().join(FILE).exists());
        Ok(())
    }
}
