//! The agents of one round that poll all nodes in turn: a scripted one, and SPIRE's own if `SPIRE_BIN_DIR`
//! is set. They share one entry, whose hint is a version that grows with each change. A workload receives the
//! hint from the agent's copy of the entry, whichever node has signed its SVID.

mod judge;
mod scripted;
mod spire;

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use chancery_base::lock;
use tokio::task::JoinSet;

use self::judge::{Changes, Received};
use super::changes::{self, ARRIVES_WITHIN};
use super::programs::{START_LIMIT, cli};
use crate::agent::Agent;
use crate::cluster::eventually;
use crate::faults::clients::{CALL_LIMIT, Place, World, entries};
use crate::faults::cluster::{Cluster, TRUST_DOMAIN};
use crate::faults::round::Report;
use crate::tls::connect_admin;

const CHANGE_INTERVAL: Duration = Duration::from_millis(600);
/// Time limit from the recovery until a new change has arrived. SPIRE's agent waits 30 s for an answer,
/// and then backs off.
const RETURNS_WITHIN: Duration = Duration::from_secs(90);
/// The version before the fault. Version 0 stands for a missing entry.
const FIRST_VERSION: u64 = 1;

/// Dropping it ends the agents.
#[derive(Default)]
pub struct Polling {
    changes: Arc<Mutex<Changes>>,
    agents: Vec<Arc<Mutex<Received>>>,
    tasks: JoinSet<()>,
}

impl Polling {
    /// Returns when each agent has the entry and the bundle.
    pub async fn start(cluster: &Cluster, world: &World, observer: &Path) -> anyhow::Result<Self> {
        let mut polling = Self::default();
        let first = &world.places[0];
        write(world, first, FIRST_VERSION).await?;
        let agent = Agent::attest(&first.api, &world.trust, &token(world).await?, None).await?;
        let received = polling.add("scripted agent", Some(ARRIVES_WITHIN));
        polling
            .tasks
            .spawn(scripted::run(world.clone(), agent, received));
        if let Some(programs) = std::env::var_os("SPIRE_BIN_DIR").filter(|dir| !dir.is_empty()) {
            let home = cluster.dir().join(format!("spire-agent{}", world.round));
            let agent = spire::SpireAgent::start(world, programs.as_ref(), &home, observer).await?;
            let received = polling.add("SPIRE's agent", None);
            polling.tasks.spawn(agent.observe(received));
        }
        polling.wait_for(FIRST_VERSION, START_LIMIT).await?;
        lock(&polling.changes).extend([0, FIRST_VERSION].map(|version| (version, Instant::now())));
        polling
            .tasks
            .spawn(change(world.clone(), Arc::clone(&polling.changes)));
        Ok(polling)
    }

    /// Waits until one more change has arrived, and judges the round. There was no quorum during `outages`.
    pub async fn finish(mut self, outages: &[Range<Instant>], report: &mut Report) {
        let next = lock(&self.changes).keys().max().map_or(0, |last| last + 1);
        if let Err(error) = self.wait_for(next, RETURNS_WITHIN).await {
            report
                .violations
                .push(format!("after the fault: {error:#}"));
        }
        self.tasks.shutdown().await;
        for agent in &self.agents {
            lock(agent).judge(&lock(&self.changes), outages, report);
        }
    }

    fn add(
        &mut self,
        name: &'static str,
        arrives_within: Option<Duration>,
    ) -> Arc<Mutex<Received>> {
        let received = Arc::new(Mutex::new(Received {
            name,
            arrives_within,
            ..Received::default()
        }));
        self.agents.push(Arc::clone(&received));
        received
    }

    async fn wait_for(&self, version: u64, limit: Duration) -> anyhow::Result<()> {
        eventually("a change at the agents that poll", limit, || async {
            self.agents
                .iter()
                .try_for_each(|agent| lock(agent).check_has(version))
                .map(Some)
        })
        .await
    }
}

/// The path of the alias that the agents of this round have.
fn alias(world: &World) -> String {
    format!("/polling/{}", world.round)
}

async fn token(world: &World) -> anyhow::Result<String> {
    let words = format!(
        "token generate -spiffeID spiffe://{TRUST_DOMAIN}{}",
        alias(world)
    );
    let output = cli(&world.places[0].admin_socket, &words).await?;
    Ok(output.split_whitespace().nth(1).context("a token")?.into())
}

async fn change(world: World, changes: Arc<Mutex<Changes>>) {
    for (version, next) in (FIRST_VERSION + 1..).zip(world.places.iter().cycle()) {
        let mut places = std::iter::once(next).chain(world.places.iter());
        let place = places
            .find(|place| world.touch.of(place.index).is_some())
            .unwrap_or(next);
        if let Ok(Ok(())) = tokio::time::timeout(CALL_LIMIT, write(&world, place, version)).await {
            lock(&changes).insert(version, Instant::now());
        }
        tokio::time::sleep(CHANGE_INTERVAL).await;
    }
}

async fn write(world: &World, place: &Place, version: u64) -> anyhow::Result<()> {
    let alias = alias(world);
    let mut entry = entries::entry(&alias, &format!("{alias}/workload"));
    entry.hint = version.to_string();
    entry.id = format!("polled-{}", world.round);
    entry.selectors[0].value = format!("uid:{}", spire::USER);
    changes::write(connect_admin(&place.admin_socket).await?, entry, false).await
}
