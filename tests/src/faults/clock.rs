//! Sets the wall clock of single processes with libfaketime. Ages are measured with
//! `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC`, which nobody can set.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context as _;
use async_trait::async_trait;

use super::cluster::Cluster;
use super::injection::{Injection, Seen};
use crate::cluster::eventually;

/// libfaketime's setting for the correct time.
pub(super) const RIGHT: &str = "+0";
/// A node stops signing if its clock differs by more than this from the median of a majority.
const MUTE_FROM: Duration = Duration::from_secs(10);
/// How often libfaketime reads its file.
const LOOK_S: u64 = 1;

/// Environment of a process whose wall clock starts at `time`.
pub fn environment_at(home: &Path, time: SystemTime) -> anyhow::Result<Vec<(String, String)>> {
    let environment = environment(home)?;
    let offset = match SystemTime::now().duration_since(time) {
        Ok(ago) => format!("-{}", ago.as_secs()),
        Err(ahead) => format!("+{}", ahead.duration().as_secs()),
    };
    std::fs::write(file(home), offset)?;
    Ok(environment)
}

/// Environment of a node whose wall clock the harness sets through a file in `home`.
pub fn environment(home: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let mut candidates = Vec::new();
    for folder in std::fs::read_dir("/usr/lib")?.flatten() {
        candidates.push(folder.path().join("faketime/libfaketimeMT.so.1"));
    }
    let library = candidates.into_iter().find(|p| p.is_file());
    let library = library.context("libfaketime is missing: `make setup` installs it")?;
    let file = file(home);
    std::fs::write(&file, RIGHT)?;
    let set = |name: &str, value: String| (name.to_owned(), value);
    Ok(vec![
        set("LD_PRELOAD", library.display().to_string()),
        set("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        set("FAKETIME_CACHE_DURATION", LOOK_S.to_string()),
        set("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        set("FAKETIME_DONT_RESET", "1".into()),
    ])
}

pub(super) fn file(home: &Path) -> PathBuf {
    home.join("clock")
}

/// Error of a clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Setting {
    /// Seconds ahead (positive) or behind (negative).
    Off(i32),
    /// Seconds gained or lost per second. (libfaketime's own rate setting counts from the start of
    /// the process and would begin with a step.)
    Drifts(f64),
}

impl Setting {
    /// Minimum error of the clock while the fault is in effect.
    fn least(self) -> Duration {
        match self {
            // Peers measure a clock with an error of half a round trip.
            Self::Off(seconds) => Duration::from_secs(seconds.unsigned_abs().into()) * 9 / 10,
            Self::Drifts(_) => Duration::from_millis(300),
        }
    }
}

impl std::fmt::Display for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Off(seconds) => write!(f, "is {seconds:+} s off"),
            Self::Drifts(rate) => write!(f, "drifts by {rate:+} s a second"),
        }
    }
}

/// The wall clock of one node is wrong.
pub struct WrongClock {
    /// Index of the node.
    pub victim: usize,
    /// Description for the log.
    pub whom: String,
    /// Its error.
    pub setting: Setting,
    drift: Option<tokio::task::JoinHandle<()>>,
}

impl WrongClock {
    /// The clock of `victim`.
    pub fn new(victim: usize, who: &str, setting: Setting) -> Self {
        Self {
            victim,
            whom: format!("{who}, node {victim}"),
            setting,
            drift: None,
        }
    }
}

/// Lets a clock drift until the task is aborted.
async fn drift(file: PathBuf, rate: f64) {
    let began = Instant::now();
    let mut steps = tokio::time::interval(Duration::from_millis(100));
    loop {
        steps.tick().await;
        let off = began.elapsed().as_secs_f64() * rate;
        // If the write fails, the fault takes no effect and the round does not count.
        let _ = set(&file, &format!("{off:+.3}"));
    }
}

/// Sets a clock by an atomic rename, so that libfaketime never reads a partial file.
pub(super) fn set(file: &Path, setting: &str) -> anyhow::Result<()> {
    let new = file.with_extension("new");
    std::fs::write(&new, setting)?;
    Ok(std::fs::rename(new, file)?)
}

/// The largest difference that a peer measures between its own clock and that of a node.
async fn skew_ms(cluster: &Cluster, node: usize) -> anyhow::Result<u64> {
    let id = cluster.nodes[node].status().await?.node_id;
    let mut skews = Vec::new();
    for asked in cluster.nodes.iter().filter(|n| n.index != node) {
        let members = asked.status().await?.members;
        skews.extend(
            members
                .iter()
                .find(|m| m.id == id)
                .and_then(|m| m.clock_skew_ms),
        );
    }
    skews
        .into_iter()
        .map(i64::unsigned_abs)
        .max()
        .context("no peer reports a clock skew")
}

#[async_trait]
impl Injection for WrongClock {
    fn says(&self) -> String {
        format!("the clock of {} {}", self.whom, self.setting)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["clock_wrong"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        vec![self.victim]
    }

    fn mute(&self) -> Vec<usize> {
        if self.setting.least() > MUTE_FROM {
            vec![self.victim]
        } else {
            Vec::new()
        }
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let file = file(&cluster.nodes[self.victim].home);
        match self.setting {
            Setting::Off(seconds) => set(&file, &format!("{seconds:+}"))?,
            Setting::Drifts(rate) => self.drift = Some(tokio::spawn(drift(file, rate))),
        }
        let off = u64::try_from(self.setting.least().as_millis())?;
        let limit = Duration::from_secs(10);
        eventually("a wrong clock", limit, || async {
            Ok((skew_ms(cluster, self.victim).await? >= off).then_some(()))
        })
        .await
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        if let Some(drift) = self.drift.take() {
            drift.abort();
            // The task is not cancelled in the middle of a write.
            let _ = drift.await;
        }
        set(&file(&cluster.nodes[self.victim].home), RIGHT)?;
        Ok(Seen::Met("a peer measured the wrong clock".into()))
    }
}
