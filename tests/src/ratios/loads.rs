//! Runs `chancery-load` against a cluster of three nodes and parses its report.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_load::report::Report;
use serde_json::Value;

use crate::cluster::{Cluster, Options, bin_dir, text};

/// A cluster that is measured.
pub(super) struct Loads {
    /// Its nodes.
    pub(super) cluster: Cluster,
    /// File that lists the nodes for `chancery-load`.
    file: PathBuf,
    /// Processors for `chancery-load`, as a `taskset` list; `None` means all.
    processors: Option<String>,
    /// The duration setting of each measurement.
    duration: String,
}

/// Memory limit of a node for agent connections, in MiB.
pub(super) const MEMORY_MAX_MIB: u64 = 600;
const WITHOUT_LIMITS: &str = "\n[ratelimit]\nattestation = false\nsigning = false\n";

impl Loads {
    /// Starts a cluster without rate limits, with its keys in `keys` (`memory` or `softhsm`).
    pub(super) fn start(keys: &str, seconds: u64) -> anyhow::Result<Self> {
        Self::configured(keys, seconds, WITHOUT_LIMITS)
    }

    /// Starts a cluster with keys in memory and the memory limit [`MEMORY_MAX_MIB`].
    pub(super) fn start_capped(seconds: u64) -> anyhow::Result<Self> {
        let cap = format!("max_memory_mib = {MEMORY_MAX_MIB}\n{WITHOUT_LIMITS}");
        Self::configured("memory", seconds, &cap)
    }

    fn configured(keys: &str, seconds: u64, extra: &str) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&Options {
            keys,
            extra,
            ..Options::default()
        })?;
        Ok(Self {
            file: cluster.dir().join("cluster.json"),
            cluster,
            processors: None,
            duration: format!("{seconds}s"),
        })
    }

    /// Starts a cluster with keys in memory. Only the first node receives requests, and it has a
    /// processor for itself, so that its CPU time does not include context switches with the load
    /// generator.
    pub(super) fn start_apart(seconds: u64) -> anyhow::Result<Self> {
        let processors = std::thread::available_parallelism()?.get();
        ensure!(
            processors > 1,
            "one node has a processor for itself: this needs a machine with two"
        );
        let cluster = Cluster::start(&Options {
            keys: "memory",
            env: &[("TOKIO_WORKER_THREADS", "1")],
            extra: WITHOUT_LIMITS,
            ..Options::default()
        })?;
        let others = format!("1-{}", processors - 1);
        for (at, node) in cluster.nodes().iter().enumerate() {
            let own = if at == 0 { "0" } else { &others };
            let bound = Command::new("taskset")
                .args(["--all-tasks", "--cpu-list", "--pid", own])
                .arg(node.pid.to_string())
                .output()
                .context("taskset")?;
            ensure!(bound.status.success(), "taskset: {}", text(&bound));
        }
        let mut loads = Self {
            file: cluster.dir().join("cluster.json"),
            processors: Some(others),
            duration: format!("{seconds}s"),
            cluster,
        };
        let first = loads.cluster.nodes()[0].id.clone();
        loads.ask_only(|id| id == first)?;
        Ok(loads)
    }

    /// Sends further requests only to these nodes, chosen by id.
    pub(super) fn ask_only(&mut self, is_asked: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let file = std::fs::read(self.cluster.dir().join("cluster.json"))?;
        let mut cluster: Value = serde_json::from_slice(&file)?;
        let nodes = cluster["nodes"].as_array_mut().context("nodes")?;
        nodes.retain(|node| node["id"].as_str().is_some_and(&is_asked));
        self.file = self.cluster.dir().join("asked.json");
        std::fs::write(&self.file, cluster.to_string())?;
        Ok(())
    }

    /// Runs a scenario with these settings (`key=value`). If the requested rate is not reached,
    /// that is no error: the report shows the cluster's maximum.
    pub(super) fn run(&self, scenario: &str, settings: &[&str]) -> anyhow::Result<Report> {
        let folder = tempfile::tempdir()?;
        let program = bin_dir()?.join("chancery-load");
        let mut command = match &self.processors {
            Some(processors) => {
                let mut command = Command::new("taskset");
                command.args(["--cpu-list", processors]).arg(program);
                command
            }
            None => Command::new(program),
        };
        command
            .args(["run", "--scenario", scenario, "--cluster"])
            .arg(&self.file)
            .arg("--displace-audit-events")
            .arg("--report")
            .arg(folder.path())
            .stdin(Stdio::null());
        for setting in settings {
            command.args(["--set", setting]);
        }
        let output = command.output().context("chancery-load")?;
        let report = Report::read(folder.path())
            .with_context(|| format!("{scenario} {settings:?}: {}", text(&output)))?;
        ensure!(
            report.all.done > 0,
            "{scenario} {settings:?}: {}",
            text(&output)
        );
        Ok(report)
    }

    /// Signatures per second of the first node's token, on all processors.
    pub(super) fn token_signatures(&self) -> anyhow::Result<f64> {
        let sessions = std::thread::available_parallelism()?.to_string();
        let output = Command::new(bin_dir()?.join("chancery"))
            .args([
                "hsm",
                "bench",
                "-seconds",
                "2",
                "-sessions",
                &sessions,
                "-config",
            ])
            .arg(self.cluster.dir().join("node-1/chancery.toml"))
            .env("SOFTHSM2_CONF", self.cluster.dir().join("softhsm2.conf"))
            .stdin(Stdio::null())
            .output()?;
        let said = text(&output);
        // The row below the header: key type, sessions, signatures per second.
        let row = said.lines().nth(1);
        let rate = row.and_then(|row| row.split_whitespace().nth(2));
        let rate = rate.and_then(|rate| rate.parse().ok());
        rate.with_context(|| format!("chancery hsm bench: {said}"))
    }

    /// Runs a scenario for the default duration.
    pub(super) fn timed(&self, scenario: &str, settings: &[&str]) -> anyhow::Result<Report> {
        let duration = format!("duration={}", self.duration);
        self.run(scenario, &[settings, &[&duration]].concat())
    }
}

/// Operations per second of processor time of all nodes.
pub(super) fn each_processor_second(report: &Report) -> anyhow::Result<f64> {
    let cost = report.cpu_ms_per_operation;
    Ok(1000.0 / cost.context("the report lacks the processor time of the nodes")?)
}
