//! A rolling upgrade: which feature level each member supports, raising the cluster's level, and keeping the
//! history of older levels from a new member.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use chancery_raft_store::Directory;
use chancery_raft_store::command::{Command, FEATURE_LEVEL, OLDEST_LEVEL, RaiseFeatureLevel};
use chancery_raft_store::migrate;
use chancery_raft_store::snapshot::SnapshotFile;
use chancery_raft_store::types::LogEntry;
use tonic::Status;

use super::Consensus;
use super::server::beside;

/// All members must have supported a feature level for this long before it is committed. Until then
/// an upgrade can be rolled back.
const LEVEL_OFFERED_FOR: Duration = Duration::from_secs(600);

/// The highest feature level of each other member that answers.
pub(super) type SupportedLevels = Mutex<BTreeMap<u64, u32>>;

/// What remains to be done before the cluster reaches a feature level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfinishedUpgrade {
    level: u32,
    /// Members that do not support the level, as the text names them.
    older: Vec<String>,
    /// Members that do not answer.
    silent: Vec<String>,
}

impl UnfinishedUpgrade {
    fn of(level: u32, me: u64, state: &Directory, supported: &BTreeMap<u64, u32>) -> Self {
        let mut upgrade = Self {
            level,
            older: Vec::new(),
            silent: Vec::new(),
        };
        for member in state.members().filter(|member| member.node_id != me) {
            let name = format!("node {} ({})", member.node_id, member.peer_address);
            match supported.get(&member.node_id) {
                Some(highest) if *highest >= level => {}
                Some(_) => upgrade
                    .older
                    .push(format!("{name} from version {}", member.version)),
                None => upgrade.silent.push(name),
            }
        }
        upgrade
    }

    fn is_supported_by_all(&self) -> bool {
        self.older.is_empty() && self.silent.is_empty()
    }
}

impl fmt::Display for UnfinishedUpgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.older.is_empty() {
            write!(f, "upgrade {}; ", self.older.join(" and "))?;
        }
        if !self.silent.is_empty() {
            write!(f, "start or remove {}; ", self.silent.join(" and "))?;
        }
        if self.is_supported_by_all() {
            write!(f, "all servers are upgraded, so wait; ")?;
        }
        write!(
            f,
            "the cluster reaches feature level {} when every server has supported it for ten minutes, or at once with \
             `chancery cluster finish-upgrade`",
            self.level
        )
    }
}

impl Consensus {
    /// Records the result of a round of status requests.
    pub(super) fn note_supported_levels(&self, levels: BTreeMap<u64, u32>) {
        *chancery_base::lock(&self.inner.supported_levels) = levels;
    }

    fn upgrade_to(&self, level: u32) -> UnfinishedUpgrade {
        let supported = chancery_base::lock(&self.inner.supported_levels).clone();
        UnfinishedUpgrade::of(level, self.me(), &self.registry().read(), &supported)
    }

    /// Fails if the cluster has not reached this feature level.
    pub fn check_feature_level(&self, needs: u32) -> Result<(), UnfinishedUpgrade> {
        let committed = self.registry().read().cluster().feature_level;
        match committed >= needs {
            true => Ok(()),
            false => Err(self.upgrade_to(needs)),
        }
    }

    /// The command that finishes an upgrade now; `None` if it is finished.
    ///
    /// # Errors
    /// A member is not upgraded, or does not answer.
    pub fn finish_upgrade(&self) -> Result<Option<Command>, UnfinishedUpgrade> {
        let raise = RaiseFeatureLevel {
            level: FEATURE_LEVEL,
        };
        match self.check_feature_level(FEATURE_LEVEL) {
            Ok(()) => Ok(None),
            Err(upgrade) if upgrade.is_supported_by_all() => {
                Ok(Some(Command::RaiseFeatureLevel(raise)))
            }
            Err(upgrade) => Err(upgrade),
        }
    }

    /// Commits the next feature level when all members have supported it for long enough. `since` is the
    /// boot time from which they have.
    pub(super) async fn raise_feature_level(&self, since: &mut Option<Duration>) {
        let next = self.registry().read().cluster().feature_level + 1;
        if next > FEATURE_LEVEL || !self.upgrade_to(next).is_supported_by_all() {
            *since = None;
            return;
        }
        let now = self.clock().boottime();
        if now.saturating_sub(*since.get_or_insert(now)) < level_offered_for() {
            return;
        }
        let raise = RaiseFeatureLevel { level: next };
        match self.record(Command::RaiseFeatureLevel(raise)).await {
            Ok(()) => tracing::info!(level = next, "feature level raised"),
            Err(error) => tracing::debug!(level = next, %error, "feature level not raised"),
        }
    }

    /// Refuses a log that begins below [`OLDEST_LEVEL`], before Raft stores or acknowledges it.
    pub(super) fn check_level_of_log(&self, entries: &[LogEntry]) -> Result<(), Status> {
        match entries.iter().any(migrate::begins_older_log) {
            true => self.refuse_older_history(),
            false => Ok(()),
        }
    }

    /// The same for a snapshot.
    pub(super) async fn check_level_of_snapshot(&self, file: &SnapshotFile) -> Result<(), Status> {
        let file = file.clone();
        let is_older = beside("snapshot-check", move || migrate::is_older_snapshot(&file)).await?;
        match is_older.map_err(|error| Status::data_loss(error.to_string()))? {
            true => self.refuse_older_history(),
            false => Ok(()),
        }
    }

    /// A leader takes a snapshot before it adds a member. So this happens only if that leader runs the last
    /// release, or another one has taken over since.
    fn refuse_older_history(&self) -> Result<(), Status> {
        // A node that has a state is past that history, and Raft ignores it.
        if self.registry().read().cluster().is_founded() {
            return Ok(());
        }
        let guard = &self.inner.network.rollback;
        guard.must_copy_state(format!(
            "the leader has sent the cluster's history from before feature level {OLDEST_LEVEL}, which this version \
             cannot apply, so this node copies the current state of another member instead"
        ));
        guard.may_take_part()
    }
}

#[cfg(not(feature = "faults"))]
fn level_offered_for() -> Duration {
    LEVEL_OFFERED_FOR
}

/// Tests shorten it by an environment variable.
#[cfg(feature = "faults")]
fn level_offered_for() -> Duration {
    let ms = std::env::var("CHANCERY_FAULT_LEVEL_OFFERED_MS").ok();
    ms.and_then(|v| v.parse().ok())
        .map_or(LEVEL_OFFERED_FOR, Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::Member;
    use chancery_raft_store::view::{Table, Writes};
    use prost::Message as _;

    use super::*;

    /// What node 1 of three reports if the others support these levels.
    fn remaining(supported: &[(u64, u32)]) -> String {
        let row = |node_id: u64| {
            let member = Member {
                node_id,
                peer_address: format!("n{node_id}:8082"),
                version: "0.5.0".into(),
                ..Member::default()
            };
            let key = Table::Members.key(&node_id.to_be_bytes());
            (key, Some(member.encode_to_vec()))
        };
        let mut state = Directory::default();
        state.absorb(&Writes::from_iter((1..=3).map(row))).unwrap();
        UnfinishedUpgrade::of(25, 1, &state, &supported.iter().copied().collect()).to_string()
    }

    #[test]
    fn unfinished_upgrade_names_what_remains() {
        let end = "the cluster reaches feature level 25 when every server has supported it for ten minutes, or at once with `chancery cluster finish-upgrade`";
        assert_eq!(
            remaining(&[(2, 24)]),
            format!(
                "upgrade node 2 (n2:8082) from version 0.5.0; start or remove node 3 (n3:8082); {end}"
            )
        );
        assert_eq!(
            remaining(&[(2, 25), (3, 26)]),
            format!("all servers are upgraded, so wait; {end}")
        );
    }
}
