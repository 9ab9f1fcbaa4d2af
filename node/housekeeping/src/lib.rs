//! Prunes expired records: registration entries, agents, join tokens, holders in the ledger,
//! authorities that were appended to the cluster's own bundle or published there, and child
//! clusters.
//!
//! The leader lists candidates from its memory, a bounded number at a time. The command checks each
//! of them again by the settled time, so a wrong date prunes nothing.
//! Entries are pruned within seconds, because SPIRE's agents withdraw an entry only when it is deleted.
//!
//! Every node runs the schedule, but only the leader prunes. So a change of leaders skips no run,
//! and an additional one does no harm.

mod children;
pub mod events;
mod locked_out;
mod quotas;
mod schedule;
mod time;

use std::time::Duration;

use chancery_base::duration::format_duration;
use chancery_cluster::ProposeError;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::PRUNING_FAILING;
use chancery_identity::id::TrustDomain;
use chancery_issuance::authority::events::pruned_authority;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{
    Command, Outcome, PruneAgents, PruneBundle, PruneEntries, PruneHolders, PruneJoinTokens,
    Refusal,
};
use chancery_raft_store::model::{BundleAuthority, ClusterTime, Entry, NodeTime};

use self::schedule::Schedule;

/// Candidates in one command.
const CANDIDATES_MAX: usize = 256;
/// The same for holders in the ledger.
const HOLDERS_MAX: usize = 2048;
/// How long an expired join token is kept. An agent that uses it in this time receives the error
/// that it has expired, later that it does not exist.
const JOIN_TOKENS_KEPT: Duration = Duration::from_secs(24 * 3_600);

/// How long a failed run is a condition: until the next run of the frequent jobs.
const FAILURE_REPORTED_FOR: Duration = Duration::from_secs(6 * 60);

/// Which agents are deleted because their SVID expired long ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentPruning {
    /// Time since the end of the agent's SVID.
    pub expired_for: Duration,
    /// Agents that one run deletes at most.
    pub batch_size: u32,
    /// Also agents that cannot attest again by themselves.
    pub include_non_reattestable: bool,
    /// `agents.return_within` in seconds. Agents that may still return stay.
    pub default_return_within: u32,
}

/// How often each kind of record is pruned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intervals {
    /// Entries.
    pub entries: Duration,
    /// Join tokens, and holders in the ledger.
    pub tokens: Duration,
    /// Agents.
    pub agents: Duration,
    /// Authorities in the cluster's own bundle.
    pub bundle: Duration,
    /// Child clusters, and the keys that they published.
    pub children: Duration,
}

impl Intervals {
    /// SPIRE's intervals, for what SPIRE prunes too. That of entries applies only to `spire-server`.
    pub fn new(is_spire_server: bool) -> Self {
        Self {
            entries: Duration::from_secs(if is_spire_server { 5 * 60 } else { 5 }),
            tokens: Duration::from_secs(5 * 60),
            agents: Duration::from_secs(3_600),
            bundle: Duration::from_secs(6 * 3_600),
            children: Duration::from_secs(60),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    Entries,
    JoinTokens,
    Holders,
    Agents,
    Bundle,
    Children,
    Quotas,
}

/// Prunes expired records while this node leads.
pub struct Housekeeping {
    state: StateHandle,
    trust_domain: TrustDomain,
    agents: Option<AgentPruning>,
    intervals: Intervals,
    /// `agents.return_within` in seconds.
    return_within: u32,
}

/// A run failed. The next one continues where it ended.
#[derive(Debug, thiserror::Error)]
enum PruneError {
    #[error(transparent)]
    Write(#[from] ProposeError),
    #[error("refused: {0:?}")]
    Refused(Refusal),
}

impl Housekeeping {
    /// Without `agents`, only those are pruned that fill the quota of a department.
    pub fn new(
        state: StateHandle,
        trust_domain: TrustDomain,
        agents: Option<AgentPruning>,
        intervals: Intervals,
        return_within: u32,
    ) -> Self {
        Self {
            state,
            trust_domain,
            agents,
            intervals,
            return_within,
        }
    }

    /// Never returns.
    pub async fn run(self) {
        tokio::join!(time::keep(&self.state), self.run_jobs());
    }

    async fn run_jobs(&self) {
        let mut jobs = vec![
            (Job::Entries, self.intervals.entries),
            (Job::JoinTokens, self.intervals.tokens),
            (Job::Holders, self.intervals.tokens),
            (Job::Bundle, self.intervals.bundle),
            (Job::Children, self.intervals.children),
            (Job::Quotas, quotas::INTERVAL),
        ];
        if let Some(agents) = self.agents {
            jobs.push((Job::Agents, self.intervals.agents));
            tracing::info!(
                retry_interval = format_duration(self.intervals.agents),
                expired_for = format_duration(agents.expired_for),
                include_tofu = agents.include_non_reattestable,
                "Periodic prune of expired nodes started"
            );
        }
        let clock = self.state.consensus().clock();
        let mut schedule = Schedule::new(clock.boottime(), jobs);
        loop {
            tokio::time::sleep(schedule.wait(clock.boottime())).await;
            for job in schedule.due(clock.boottime()) {
                self.run_job(job).await;
            }
        }
    }

    async fn run_job(&self, job: Job) {
        let (result, failed, interval) = match job {
            Job::Entries => (
                self.prune_entries().await,
                "Failed pruning registration entries",
                self.intervals.entries,
            ),
            Job::JoinTokens => (
                self.prune_join_tokens().await,
                "Failed pruning join tokens",
                self.intervals.tokens,
            ),
            Job::Holders => (
                self.prune_holders().await,
                "Failed pruning the ledger of holders",
                self.intervals.tokens,
            ),
            Job::Agents => (
                self.prune_agents().await,
                "Failed during periodic pruning of expired nodes",
                self.intervals.agents,
            ),
            Job::Bundle => (
                self.prune_bundle().await,
                "Could not prune CA certificates",
                self.intervals.bundle,
            ),
            Job::Quotas => (
                self.free_quotas().await,
                "Failed pruning the agents of full departments",
                quotas::INTERVAL,
            ),
            Job::Children => (
                self.prune_children().await,
                "Failed pruning child clusters",
                self.intervals.children,
            ),
        };
        let subject = format!("{job:?}");
        let Err(error) = result else {
            return PRUNING_FAILING.clear(&subject);
        };
        let cause = format!("{failed}: {error}");
        // A lost quorum and a full disk have their own conditions, which end with them.
        if !matches!(error, PruneError::Write(_)) {
            PRUNING_FAILING.note_for(FAILURE_REPORTED_FOR, &subject, cause);
        }
        if let PruneError::Refused(Refusal::LastAuthority) = error {
            tracing::warn!(
                "Pruning halted; all known CA certificates or all known JWT signing keys have expired"
            );
        } else {
            let retry_interval = format_duration(interval);
            tracing::error!(%error, retry_interval, "{failed}");
        }
    }

    async fn prune_entries(&self) -> Result<(), PruneError> {
        while let Some(command) = self.candidates_at(expired_entries) {
            let outcome = self.propose(Command::PruneEntries(command)).await?;
            for entry in entries_of(&outcome) {
                events::pruned_entry(&self.trust_domain, entry);
            }
            if outcome.removed == 0 {
                break;
            }
        }
        Ok(())
    }

    async fn prune_join_tokens(&self) -> Result<(), PruneError> {
        while let Some(command) = self.candidates(expired_join_tokens) {
            let outcome = self.propose(Command::PruneJoinTokens(command)).await?;
            if outcome.removed == 0 {
                break;
            }
        }
        Ok(())
    }

    async fn prune_holders(&self) -> Result<(), PruneError> {
        while let Some(command) = self.candidates(expired_holders) {
            let outcome = self.propose(Command::PruneHolders(command)).await?;
            if outcome.removed == 0 {
                break;
            }
        }
        Ok(())
    }

    async fn prune_agents(&self) -> Result<(), PruneError> {
        if !self.state.consensus().is_leader() {
            return Ok(());
        }
        while let Some(command) =
            self.candidates(|d, now| locked_out::hosts(d, now, self.return_within))
        {
            let outcome = self.propose(Command::PruneAgents(command)).await?;
            entries_of(&outcome)
                .for_each(|alias| events::cascade_deleted(&self.trust_domain, alias));
            if outcome.removed == 0 {
                break;
            }
        }
        let Some(mut left) = self.agents else {
            return Ok(());
        };
        let mut count = 0;
        let result = async {
            while let Some(command) = self.candidates(|d, now| expired_agents(d, now, left)) {
                left.batch_size -= u32::try_from(command.paths.len()).unwrap_or(left.batch_size);
                let outcome = self.propose(Command::PruneAgents(command)).await?;
                for alias in entries_of(&outcome) {
                    events::cascade_deleted(&self.trust_domain, alias);
                }
                count += outcome.removed;
                if outcome.removed == 0 {
                    break;
                }
            }
            Ok(())
        };
        let result = result.await;
        tracing::info!(count, "Pruned expired agents");
        result
    }

    async fn free_quotas(&self) -> Result<(), PruneError> {
        if let Some(command) = self.candidates(|d, now| quotas::expired(d, now, self.return_within))
        {
            for alias in entries_of(&self.propose(command).await?) {
                events::cascade_deleted(&self.trust_domain, alias);
            }
        }
        Ok(())
    }

    async fn prune_bundle(&self) -> Result<(), PruneError> {
        let Some(command) = self.candidates(expired_authorities) else {
            return Ok(());
        };
        let outcome = self.propose(Command::PruneBundle(command)).await?;
        outcome.pruned.iter().for_each(pruned_authority);
        if !outcome.pruned.is_empty() {
            tracing::debug!("Expired certificates were successfully pruned from bundle");
        }
        Ok(())
    }

    async fn prune_children(&self) -> Result<(), PruneError> {
        while let Some(command) = self.candidates_at(children::prune_children) {
            let outcome = self.propose(Command::PruneChildren(command)).await?;
            outcome.pruned.iter().for_each(events::pruned_published_key);
            if outcome.pruned.is_empty() && outcome.removed == 0 {
                break;
            }
        }
        Ok(())
    }

    /// The command that `find` makes of the state, if this node leads and something has expired.
    fn candidates_at<C>(&self, find: impl Fn(&Directory, ClusterTime) -> Option<C>) -> Option<C> {
        let consensus = self.state.consensus();
        if !consensus.is_leader() {
            return None;
        }
        let clock = NodeTime(consensus.checked_now_ms().ok()?);
        let time = self.state.cluster_time().not_after(clock);
        find(&self.state.local(), time)
    }

    /// The same by the settled time, in Unix seconds.
    fn candidates<C>(&self, find: impl Fn(&Directory, i64) -> Option<C>) -> Option<C> {
        self.candidates_at(|directory, time| find(directory, time.settled().unix_seconds()))
    }

    async fn propose(&self, command: Command) -> Result<Outcome, PruneError> {
        let outcome = self.state.propose(command).await?;
        outcome.accepted().map_err(PruneError::Refused)
    }
}

fn entries_of(outcome: &Outcome) -> impl Iterator<Item = &Entry> {
    outcome.entries.iter().filter_map(|r| r.entry.as_ref())
}

fn expired_entries(directory: &Directory, time: ClusterTime) -> Option<PruneEntries> {
    let is_certain = |id: &&String| {
        let entry = directory.entry(id);
        entry.is_some_and(|entry| time.has_outlived(entry.created_at, entry.expires_at))
    };
    let expired = directory
        .expired_entries(time.unix_seconds())
        .filter(is_certain);
    let ids: Vec<_> = expired.take(CANDIDATES_MAX).cloned().collect();
    (!ids.is_empty()).then_some(PruneEntries { ids })
}

fn expired_join_tokens(directory: &Directory, now: i64) -> Option<PruneJoinTokens> {
    let expired_for = seconds(JOIN_TOKENS_KEPT);
    let ended = directory.join_tokens_ended_before(now.saturating_sub(expired_for));
    let sha256: Vec<_> = ended.take(CANDIDATES_MAX).cloned().collect();
    (!sha256.is_empty()).then_some(PruneJoinTokens {
        sha256,
        expired_for,
    })
}

fn expired_holders(directory: &Directory, now: i64) -> Option<PruneHolders> {
    let ended = directory.ledger().ended_before(now).take(HOLDERS_MAX);
    let keys: Vec<_> = ended.cloned().collect();
    (!keys.is_empty()).then_some(PruneHolders { keys })
}

fn expired_agents(directory: &Directory, now: i64, pruning: AgentPruning) -> Option<PruneAgents> {
    let expired_for = seconds(pruning.expired_for);
    let include_non_reattestable = pruning.include_non_reattestable;
    let limit = usize::try_from(pruning.batch_size).unwrap_or(usize::MAX);
    let paths: Vec<_> = directory
        .agents_ended_before(now.saturating_sub(expired_for))
        .filter(|agent| agent.can_reattest || include_non_reattestable)
        .filter(|agent| !agent.may_return(pruning.default_return_within, now))
        .take(limit.min(CANDIDATES_MAX))
        .map(|agent| agent.path.clone())
        .collect();
    (!paths.is_empty()).then_some(PruneAgents {
        paths,
        expired_for,
        include_non_reattestable,
        default_return_within: pruning.default_return_within,
    })
}

/// An authority with an unknown end (0) does not expire.
fn expired_authorities(directory: &Directory, now: i64) -> Option<PruneBundle> {
    let expires_before = now.saturating_sub(BundleAuthority::KEPT_AFTER_END);
    let mut authorities = directory.federation().authorities();
    authorities
        .any(|a| a.expires_at != 0 && a.expires_at <= expires_before)
        .then_some(PruneBundle { expires_before })
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::{Agent, AuthorityKind, JoinToken};
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;

    const NOW: i64 = 1_000_000;

    fn put(directory: &mut Directory, table: Table, key: &[u8], row: &impl Message) {
        directory
            .absorb_row(&table.key(key), Some(&row.encode_to_vec()))
            .unwrap();
    }

    fn entry(directory: &mut Directory, number: u64, expires_at: i64) {
        let id = format!("e{number:05}");
        let entry = Entry {
            id: id.as_str().into(),
            sequence: number + 1,
            expires_at,
            ..Entry::default()
        };
        put(directory, Table::Entries, id.as_bytes(), &entry);
    }

    fn agent(directory: &mut Directory, name: &str, expires_at: i64, can_reattest: bool) {
        let path = format!("/spire/agent/x/{name}");
        let agent = Agent {
            path: path.clone(),
            sequence: u64::try_from(directory.agent_count()).unwrap(),
            serial: "1".into(),
            expires_at,
            can_reattest,
            ..Agent::default()
        };
        put(directory, Table::Agents, path.as_bytes(), &agent);
    }

    #[test]
    fn expired_entries_with_many_expired_returns_a_bounded_number() {
        let mut directory = Directory::default();
        entry(&mut directory, 1, 0);
        entry(&mut directory, 2, NOW);
        assert_eq!(
            expired_entries(&directory, ClusterTime::steady(NOW * 1_000)),
            None
        );
        assert_eq!(
            expired_entries(&directory, ClusterTime::steady((NOW + 1) * 1_000))
                .unwrap()
                .ids,
            ["e00002"]
        );
        for number in 10..10 + 2 * CANDIDATES_MAX as u64 {
            entry(&mut directory, number, NOW - 1);
        }
        let command = expired_entries(&directory, ClusterTime::steady(NOW * 1_000)).unwrap();
        assert_eq!(command.ids.len(), CANDIDATES_MAX);
        assert!(!command.ids.contains(&"e00002".to_owned()));
    }

    #[test]
    fn expired_agents_orders_by_end_and_respects_settings() {
        let mut directory = Directory::default();
        agent(&mut directory, "long", NOW - 100, true);
        agent(&mut directory, "longer", NOW - 200, true);
        agent(&mut directory, "short", NOW - 50, true);
        agent(&mut directory, "tofu", NOW - 300, false);
        let pruning = AgentPruning {
            default_return_within: 0,
            expired_for: Duration::from_secs(99),
            batch_size: 1000,
            include_non_reattestable: false,
        };
        let named = |pruning| {
            let command = expired_agents(&directory, NOW, pruning)?;
            assert_eq!(command.expired_for, 99);
            let names = command.paths.into_iter();
            Some(
                names
                    .map(|path| path.rsplit('/').next().unwrap().to_owned())
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(named(pruning).unwrap(), ["longer", "long"]);
        let all = AgentPruning {
            include_non_reattestable: true,
            ..pruning
        };
        assert_eq!(named(all).unwrap(), ["tofu", "longer", "long"]);
        let one = AgentPruning {
            batch_size: 1,
            ..pruning
        };
        assert_eq!(named(one).unwrap(), ["longer"]);
        let none = AgentPruning {
            batch_size: 0,
            ..pruning
        };
        assert_eq!(named(none), None);
    }

    #[test]
    fn expired_authorities_without_end_returns_none() {
        let due = |expires_at| {
            let mut directory = Directory::default();
            let authority = BundleAuthority {
                kind: AuthorityKind::Jwt.into(),
                id: "k".into(),
                sequence: 1,
                expires_at,
                ..BundleAuthority::default()
            };
            put(&mut directory, Table::BundleAuthorities, b"k", &authority);
            expired_authorities(&directory, NOW)
        };
        let expires_before = NOW - 86_400;
        for expires_at in [1, expires_before] {
            assert_eq!(due(expires_at), Some(PruneBundle { expires_before }));
        }
        for expires_at in [0, expires_before + 1] {
            assert_eq!(due(expires_at), None);
        }
    }

    #[test]
    fn expired_join_tokens_one_day_after_end_returns_token() {
        let mut directory = Directory::default();
        for (n, expires_at) in [(1u8, NOW), (2, NOW + 1)] {
            let token = JoinToken {
                return_within: None,
                department: String::new(),
                sha256: vec![n; 32],
                expires_at,
                origin: None,
                running_end_ms: 0,
                creator: None,
                member: None,
                name: None,
            };
            put(&mut directory, Table::JoinTokens, &[n; 32], &token);
        }
        assert_eq!(expired_join_tokens(&directory, NOW + 86_400), None);
        let command = expired_join_tokens(&directory, NOW + 86_401).unwrap();
        assert_eq!(
            (command.sha256, command.expired_for),
            (vec![vec![1; 32]], 86_400)
        );
    }
}
