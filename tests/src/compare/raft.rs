//! What replication costs, beside three members of etcd and another build: idling, a lone write, and
//! the pause of writes after the leader's process dies.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use rustix::process::Signal;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::transport::Channel;

use super::etcd::{self, Etcd};
use super::installed::Installed;
use super::running::{Running, processor_time};
use super::table::Table;
use super::{Runs, entries, rounded, spread};
use crate::cluster::{LIMIT, bin_dir, eventually, kill};
use crate::tls::connect_admin;

const MEMBERS: usize = 3;
/// Time between two lone writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Time between the starts of two writes after the leader was killed.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
const WRITE_LIMIT: Duration = Duration::from_secs(10);

/// A row of the table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Row {
    Idle,
    Write,
    Pause,
}

impl Row {
    /// In the order of measurement: each leaves work behind that would disturb the earlier ones.
    pub(super) const ALL: [Self; 3] = [Self::Idle, Self::Write, Self::Pause];

    /// Its value of `--only`.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Write => "write",
            Self::Pause => "pause",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle: processor time in a second, ms",
            Self::Write => "a lone write: processor time, µs",
            Self::Pause => "pause of writes after the leader is killed, ms",
        }
    }
}

/// Measures these rows. `etcd` and `other` are folders with programs.
#[allow(clippy::print_stderr, reason = "progress of a long run")]
pub(super) async fn table(
    runs: &Runs,
    rows: &[Row],
    etcd: Option<&Path>,
    other: Option<&Path>,
) -> anyhow::Result<Table> {
    let mut clusters = vec![Cluster::Chancery(Installed::start(&bin_dir()?, "").await?)];
    if let Some(programs) = etcd {
        clusters.push(Cluster::Etcd(Etcd::start(programs).await?));
    }
    if let Some(programs) = other {
        clusters.push(Cluster::Chancery(Installed::start(programs, "").await?));
    }
    let columns = [
        "three members",
        "Chancery",
        "etcd",
        "ratio",
        "other build",
        "ratio",
    ];
    let mut table = Table::new("raft", &columns);
    table.is_whole = rows == Row::ALL;
    let period = Duration::from_secs(10 * runs.seconds);
    // Lets the work of the start end.
    sleep(period / 2).await;
    for row in rows {
        let count = match row {
            Row::Pause => 2 * runs.rounds - 1,
            _ => runs.rounds,
        };
        let mut rounds = Vec::new();
        for round in 1..=count {
            let figures = match row {
                Row::Idle => try_join_all(clusters.iter_mut().map(|c| c.idle(period))).await,
                Row::Write => lone_writes(&mut clusters, period).await,
                Row::Pause => pauses(&mut clusters).await,
            };
            let figures = figures.context(row.name())?;
            eprintln!("compare: {}: {round} of {count}: {figures:.1?}", row.name());
            rounds.push(figures);
        }
        let mut cells = line(row.name(), &rounds).context("no round")?;
        if etcd.is_none() {
            cells.splice(2..2, [String::new(), String::new()]);
        }
        table.push(cells);
    }
    Ok(table)
}

/// The clusters get their writes in the same period, so that a busy machine slows all alike, but not
/// at the same moments.
async fn lone_writes(clusters: &mut [Cluster], period: Duration) -> anyhow::Result<Vec<f64>> {
    let offset = WRITE_INTERVAL / u32::try_from(clusters.len())?;
    let clusters = clusters.iter_mut().zip(0..);
    try_join_all(clusters.map(|(cluster, index)| cluster.lone_write(period, offset * index))).await
}

async fn pauses(clusters: &mut [Cluster]) -> anyhow::Result<Vec<f64>> {
    let mut pauses = Vec::new();
    for cluster in clusters {
        // Lets the member that was restarted last catch up, and its peers reconnect.
        sleep(Duration::from_secs(3)).await;
        pauses.push(cluster.pause().await?);
    }
    Ok(pauses)
}

/// The median and range of each cluster, and the ratio of its median to the first cluster's.
fn line(name: &str, rounds: &[Vec<f64>]) -> Option<Vec<String>> {
    let of = |cluster: usize| spread(rounds.iter().map(|round| round[cluster]));
    let mut cells = vec![name.to_owned()];
    for cluster in 0..rounds.first()?.len() {
        let [low, median, high] = of(cluster)?.map(rounded);
        cells.push(match rounds.len() {
            1 => median,
            _ => format!("{median} ({low} to {high})"),
        });
        if cluster > 0 {
            cells.push(format!("**{}**", rounded(of(cluster)?[1] / of(0)?[1])));
        }
    }
    Some(cells)
}

enum Cluster {
    Chancery(Installed),
    Etcd(Etcd),
}

impl Cluster {
    /// Milliseconds of processor time in a second.
    async fn idle(&mut self, period: Duration) -> anyhow::Result<f64> {
        let before = processor_time(self.members())?;
        let began = Instant::now();
        sleep(period).await;
        let used = processor_time(self.members())? - before;
        Ok(1000.0 * used.div_duration_f64(began.elapsed()))
    }

    /// Microseconds of processor time for a write. The members get the writes in turn.
    #[allow(clippy::print_stderr, reason = "a doubt about the result")]
    async fn lone_write(&mut self, period: Duration, offset: Duration) -> anyhow::Result<f64> {
        let channels = try_join_all((0..MEMBERS).map(|member| self.writable(member))).await?;
        // The same grid of times for every cluster, however long its connections took.
        let grid = std::time::UNIX_EPOCH.elapsed()?.as_nanos() % WRITE_INTERVAL.as_nanos();
        sleep(WRITE_INTERVAL - Duration::from_nanos(grid.try_into()?) + offset).await;
        let before = processor_time(self.members())?;
        let began = Instant::now();
        let mut due = interval(WRITE_INTERVAL);
        due.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut written = 0_u32;
        let mut errors = Vec::new();
        for channel in channels.iter().cycle() {
            due.tick().await;
            if began.elapsed() >= period {
                break;
            }
            match self.write(channel.clone()).await {
                Ok(()) => written += 1,
                Err(error) => errors.push(error),
            }
        }
        let used = processor_time(self.members())? - before;
        let wanted = period.div_duration_f64(WRITE_INTERVAL);
        ensure!(written > 0, "no write succeeded: {:?}", errors.first());
        if f64::from(written) < 0.9 * wanted {
            eprintln!(
                "warning: only {written} of {wanted:.0} writes succeeded in time, and {} failed; \
                 each carries too much of the idle time",
                errors.len()
            );
        }
        Ok(1e6 * used.as_secs_f64() / f64::from(written))
    }

    /// Kills the leader. Returns the milliseconds until a write at a follower succeeds that began
    /// after that. Starts the member again.
    async fn pause(&mut self) -> anyhow::Result<f64> {
        let leader = self.leader().await?;
        let follower = self.writable((leader + 1) % MEMBERS).await?;
        kill(self.members()[leader].pid(), Signal::KILL)?;
        let killed = Instant::now();
        let written = tokio::time::timeout(LIMIT, self.write_repeatedly(&follower)).await;
        let pause = killed.elapsed();
        written.context("no write succeeded after the leader was killed")?;
        self.members()[leader].restart()?;
        self.writable(leader).await?;
        Ok(1000.0 * pause.as_secs_f64())
    }

    /// Starts writes until one succeeds. It does not wait for earlier ones, which may be lost.
    async fn write_repeatedly(&self, channel: &Channel) {
        let mut due = interval(RETRY_INTERVAL);
        let mut writes = FuturesUnordered::new();
        loop {
            tokio::select! {
                _ = due.tick() => writes.push(self.write(channel.clone())),
                Some(result) = writes.next() => if result.is_ok() {
                    return;
                },
            }
        }
    }

    /// A connection to a member, on which a write has succeeded.
    async fn writable(&self, member: usize) -> anyhow::Result<Channel> {
        let connect = || async {
            let channel = match self {
                Self::Chancery(cluster) => connect_admin(&cluster.admin_socket(member)).await?,
                Self::Etcd(etcd) => etcd.connect(member).await?,
            };
            self.write(channel.clone()).await?;
            Ok(Some(channel))
        };
        eventually("a write", LIMIT, connect).await
    }

    /// Creates a new entry. etcd stores the same message under a new key.
    async fn write(&self, channel: Channel) -> anyhow::Result<()> {
        static WRITES: AtomicU64 = AtomicU64::new(0);
        let path = format!("/workload/{}", WRITES.fetch_add(1, Ordering::Relaxed));
        let entry = entries::entry("/host", &path, 1000);
        let write = async {
            match self {
                Self::Chancery(_) => entries::create(channel, vec![entry]).await,
                Self::Etcd(_) => etcd::put(channel, &path, entry.encode_to_vec()).await,
            }
        };
        tokio::time::timeout(WRITE_LIMIT, write).await?
    }

    async fn leader(&self) -> anyhow::Result<usize> {
        match self {
            Self::Chancery(cluster) => cluster.leader().await,
            Self::Etcd(etcd) => etcd.leader().await,
        }
    }

    fn members(&mut self) -> &mut [Running] {
        match self {
            Self::Chancery(cluster) => &mut cluster.servers,
            Self::Etcd(etcd) => &mut etcd.members,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_divides_each_median_by_the_first() {
        let rounds = [[30.0, 40.0, 11.0], [20.0, 90.0, 10.0], [10.0, 50.0, 10.0]].map(Vec::from);
        assert_eq!(
            line("a", &rounds).unwrap().join(" | "),
            "a | 20 (10 to 30) | 50 (40 to 90) | **2.5** | 10 (10 to 11) | **0.50**"
        );
    }
}
