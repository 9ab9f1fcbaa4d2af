//! Names the hosts that have missed a revocation. A rotation does not wait for them if it is forced, or if
//! their SVIDs have expired.

use std::sync::Arc;
use std::time::Duration;

use chancery_department::sight::Sight;
use chancery_inspect::HolderNames;
use chancery_inspect::hosts::{HOSTS_MAX, Hosts};
use chancery_raft_store::model::Agent;

use crate::{Pass, RotationService, list};

/// Seconds since the last call of an agent that still polls. SPIRE's agent calls every 5 s.
const POLLED_WITHIN: u64 = 10;
/// Time limit for asking the members.
const ASK_LIMIT: Duration = Duration::from_secs(8);

impl Pass<'_> {
    pub(crate) async fn name_absent_hosts(&mut self) {
        let names = match tokio::time::timeout(ASK_LIMIT, absent(self.service)).await {
            Ok(agents) if agents.is_empty() => return,
            Ok(agents) => {
                let directory = self.service.state.local();
                let names = HolderNames::new(&directory);
                list(agents.iter().map(|agent| names.of(&agent.path)))
            }
            Err(_) => "see `chancery host list -offline`".to_owned(),
        };
        self.progress.missing.push(format!(
            "offline hosts trust the stolen root until they connect: {names}"
        ));
    }
}

async fn absent(service: &RotationService) -> Vec<Arc<Agent>> {
    let now = service.state.earlier_clock();
    let agents: Vec<_> = service
        .state
        .local()
        .agents_after(0)
        .filter(|agent| !agent.is_banned_for_good())
        // Fleets that scale down leave expired records of this kind behind.
        .filter(|agent| !agent.can_reattest || now < agent.expires_at)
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
                .is_none_or(|last| !last.is_connected && last.age_seconds > POLLED_WITHIN)
            {
                absent.push(agent);
            }
        }
    }
    absent
}
