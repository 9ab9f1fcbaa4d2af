//! Judges a fault at the workloads: real agents, a nested department, and go-spiffe processes of two users.
//!
//! | module | what it does |
//! | --- | --- |
//! | `site` | a cluster with its agents and their workloads |
//! | `programs` | starts the department and the agents |
//! | `judge` | checks what the workloads receive |
//! | `changes` | moves entries between the users, and waits until the workloads agree |
//! | `rotation` | replaces the X.509 root |
//! | `polling` | agents that poll as SPIRE's does, with their own judge |

mod changes;
mod judge;
pub mod polling;
mod programs;
mod rotation;
mod site;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::task::JoinHandle;

use self::rotation::Rotation;
use self::site::Site;
use super::clients::World;
use super::cluster::Cluster;
use super::random::Random;
use super::round::Report;
use crate::cluster::eventually;

/// Entries of each cluster that change at the same time.
const CHANGING_ENTRIES: usize = 3;
/// Time limit from the recovery until no status has a condition. Some stay for a minute after their cause.
const CLEAN_WITHIN: Duration = Duration::from_secs(90);

/// Builds the workloads' program in `dir`.
pub fn build_observer(dir: &Path) -> anyhow::Result<PathBuf> {
    let program = dir.join("observer");
    crate::go::build_package("tests/interop/workloads/go", "./observer", &program)?;
    Ok(program)
}

/// The workloads of a cluster and of its department. They run through all rounds on that cluster.
pub struct Workloads {
    root: Arc<Site>,
    department: Arc<Site>,
    rotation: Arc<Rotation>,
}

impl Workloads {
    /// Returns when every workload has its SVIDs.
    pub async fn start(cluster: &Cluster, observer: &Path) -> anyhow::Result<Self> {
        let (root, department) = tokio::try_join!(
            Site::root(cluster, observer),
            Site::department(cluster, observer)
        )?;
        Ok(Self {
            root: Arc::new(root),
            department: Arc::new(department),
            rotation: Arc::default(),
        })
    }

    /// Prepares the next root, unless a rotation is under way, and waits until the workloads trust it.
    pub async fn prepare_round(&self) -> anyhow::Result<()> {
        self.rotation.prepare(&self.root, &self.department).await
    }

    /// Changes entries until the round ends. Each task then waits until its last change has arrived.
    pub fn change_entries(&self, world: &World, random: &mut Random) -> Vec<JoinHandle<()>> {
        let mut tasks = Vec::new();
        for site in [&self.root, &self.department] {
            for slot in 0..CHANGING_ENTRIES {
                let random = Random::new(random.below(usize::MAX) as u64, 0);
                tasks.push(tokio::spawn(changes::run(
                    world.clone(),
                    Arc::clone(site),
                    slot,
                    random,
                )));
            }
        }
        tasks
    }

    /// Takes the next steps of the root's rotation until the round ends.
    pub fn rotate(&self, world: &World) -> JoinHandle<()> {
        tokio::spawn(Arc::clone(&self.rotation).run(world.clone(), Arc::clone(&self.root)))
    }

    /// Sets whether a majority of the root cluster is healthy. The department's always is.
    pub fn set_majority(&self, is_healthy: bool) {
        self.root.judge().set_majority(is_healthy);
    }

    /// Waits until no server and no agent reports a condition. Returns the last one, if there was any.
    pub async fn clean(&self) -> anyhow::Result<String> {
        let (began, mut last) = (Instant::now(), String::new());
        while let Err(error) =
            tokio::try_join!(self.root.check_status(), self.department.check_status())
        {
            ensure!(
                began.elapsed() < CLEAN_WITHIN,
                "status is not clean within {CLEAN_WITHIN:?}: {error:#}"
            );
            last = format!(" (last: {error:#})");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        Ok(last)
    }

    /// Waits until the hosts are back after an outage, and then until their workloads have SVIDs again.
    /// A host's status is clean as soon as it has its own SVID.
    pub async fn recovered(&self) -> anyhow::Result<()> {
        self.clean().await?;
        eventually(
            "SVIDs after the outage",
            changes::ARRIVES_WITHIN,
            || async { Ok(self.root.judge().without_svid().is_none().then_some(())) },
        )
        .await
    }

    /// Adds only whether a process has received another one's identity.
    pub fn report_identities(&self, report: &mut Report) {
        report
            .events
            .push("outside the guarantees' assumptions".into());
        for site in [&self.root, &self.department] {
            let tally = site.judge().take_tally();
            report.verified += tally.verified;
            report.violations.extend(tally.wrong_identity);
        }
    }

    /// Adds what the workloads have received since the last call.
    pub fn report(&self, report: &mut Report) {
        for site in [&self.root, &self.department] {
            let tally = site.judge().take_tally();
            report.events.push(format!("{}: {tally}", site.name));
            if tally.changes == 0 {
                report.no_coverage = Some(format!("no entry of the {} changed", site.name));
            }
            report.verified += tally.verified;
            report.violations.extend(tally.violations);
        }
        report.events.extend(self.rotation.take_steps());
    }
}
