//! Names the hosts that have missed a new root or a revocation. After a theft, a rotation does not wait for
//! them if it is forced, or if their SVIDs have expired.

use std::sync::Arc;
use std::time::Duration;

use chancery_department::sight::Sight;
use chancery_inspect::HolderNames;
use chancery_inspect::hosts::{HOSTS_MAX, Hosts};
use chancery_issuance::authority::plan::learned_at;
use chancery_raft_store::model::{Agent, AuthorityKind, AuthorityStatus};

use crate::{Pass, RotationService, Stage, list};

/// Seconds since the last call of an agent that still polls. SPIRE's agent calls every 5 s.
const POLLED_WITHIN: u64 = 10;
/// Time limit for asking the members.
const ASK_LIMIT: Duration = Duration::from_secs(8);

impl Pass<'_> {
    /// After a taint, the servers present a root that such hosts cannot verify. Without a theft
    /// there is no hurry, so the administrator decides.
    pub(crate) async fn stops_for_absent_hosts(&mut self) -> bool {
        if self.request.compromised || self.request.force || self.kind != AuthorityKind::X509 {
            return false;
        }
        let state = &self.service.state;
        let now = state.earlier_clock();
        let published_for = state
            .local()
            .authorities_of(self.kind)
            .filter(|a| a.status() == AuthorityStatus::Active)
            .map(|a| u64::try_from(now - learned_at(a)).unwrap_or(0))
            .min()
            .unwrap_or(0);
        let Some(names) = absent_names(self.service, published_for.max(POLLED_WITHIN)).await else {
            return false;
        };
        self.waits(Stage::Blocked, format!("offline hosts may not have the new root; start or evict them, or add -force: {names}"));
        true
    }

    pub(crate) async fn name_absent_hosts(&mut self) {
        let root = if self.request.compromised {
            "stolen"
        } else {
            "old"
        };
        if let Some(names) = absent_names(self.service, POLLED_WITHIN).await {
            self.progress.missing.push(format!(
                "offline hosts trust the {root} root until they connect: {names}"
            ));
        }
    }
}

/// The hosts that have not called for more than `seconds`; `None` if there are none.
async fn absent_names(service: &RotationService, seconds: u64) -> Option<String> {
    match tokio::time::timeout(ASK_LIMIT, absent(service, seconds)).await {
        Ok(agents) if agents.is_empty() => None,
        Ok(agents) => {
            let directory = service.state.local();
            let names = HolderNames::new(&directory);
            Some(list(agents.iter().map(|agent| {
                let note = if agent.locked { " (locked)" } else { "" };
                format!("{}{note}", names.of(&agent.path))
            })))
        }
        Err(_) => Some("see `chancery host list -offline`".to_owned()),
    }
}

async fn absent(service: &RotationService, seconds: u64) -> Vec<Arc<Agent>> {
    let now = service.state.earlier_clock();
    let agents: Vec<_> = service
        .state
        .local()
        .agents_after(0)
        .filter(|agent| !agent.is_banned_for_good() && !agent.is_removed_node())
        // Fleets that scale down leave expired records of this kind behind.
        .filter(|agent| !agent.can_reattest || now < agent.expires_at)
        // A department's node from before a restore cannot return after its SVID has expired.
        .filter(|agent| {
            agent.member.as_ref().is_none_or(|node| !node.removed) || now < agent.expires_at
        })
        .cloned()
        .collect();
    let hosts = Hosts {
        state: &service.state,
        reports: &service.reports,
        sight: &Sight::default(),
        // Contacts do not depend on it.
        return_within: 0,
    };
    let mut absent = Vec::new();
    for page in agents.chunks(HOSTS_MAX) {
        for (agent, host) in hosts.describe(page).await.hosts {
            if host
                .contact
                .is_none_or(|last| !last.is_connected && last.age_seconds > seconds)
            {
                absent.push(agent);
            }
        }
    }
    absent
}
