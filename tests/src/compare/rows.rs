//! The operations that are compared, and the measurement of one with `chancery-load`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_load::report::{self, Report};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, KeyUsagePurpose};

use super::postgres::Postgres;
use super::{Runs, usage};
use crate::cluster::{Cluster, Options, bin_dir, text};

/// An operation.
pub(super) struct Row {
    pub(super) name: &'static str,
    /// Where Chancery has its keys. SPIRE always has them in memory.
    pub(super) keys: Keys,
    scenario: &'static str,
    /// Calls a second that are due. Above [`LOW_RATE`], more than any of the servers handles. The
    /// fleet has 0, because its size decides.
    rate: u32,
    /// SVIDs or entries in a call.
    batch: u32,
    /// A setting for Chancery alone.
    own: Option<&'static str>,
    /// Whether hosts attest by `x509pop`.
    has_certificates: bool,
}

/// Where a cluster has its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keys {
    Memory,
    /// With this issuance mode.
    SoftHsm(&'static str),
}

/// One measurement, for each SVID, entry or other operation.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) microseconds: f64,
    pub(super) per_second: f64,
    /// Only for the fleet: the 99th percentile of its JWT calls, in microseconds.
    pub(super) jwt_p99: Option<f64>,
}

/// What all measurements share.
pub(super) struct Bench<'a> {
    runs: &'a Runs,
    /// Has the CA of the hosts that attest by `x509pop`.
    folder: tempfile::TempDir,
}

/// Name of the line that follows the fleet's row.
pub(super) const JWT_P99: &str = "the same: latency of JWT calls, 99th percentile";

const LOW_RATE: u32 = 20;

/// Each second 1,000 polls of entries and bundle, 67 JWT calls and 6 X.509 calls. Each agent has one
/// connection. The warm-up lets every agent poll once.
const FLEET: [&str; 6] = [
    "agents=5000",
    "workloads=2",
    "poll=5s",
    "ttl=1h",
    "jwt_ttl=5m",
    "warmup=5s",
];
/// Seconds that the fleet is measured for each round: two reloads of SPIRE's entry cache.
const FLEET_SECONDS: u64 = 10;

impl Row {
    /// How often it is measured. The fleet takes long to set up, so it has one long round.
    pub(super) fn rounds(&self, runs: &Runs) -> u64 {
        if self.is_fleet() { 1 } else { runs.rounds }
    }

    fn seconds(&self, runs: &Runs) -> u64 {
        match self.rate {
            _ if self.is_fleet() => FLEET_SECONDS * runs.rounds,
            LOW_RATE => 3 * runs.seconds,
            _ => runs.seconds,
        }
    }

    fn is_fleet(&self) -> bool {
        self.scenario == "steady"
    }
}

const fn row(name: &'static str, scenario: &'static str, rate: u32, batch: u32) -> Row {
    Row {
        name,
        keys: Keys::Memory,
        scenario,
        rate,
        batch,
        own: None,
        has_certificates: false,
    }
}

const fn for_own_agent(name: &'static str, keys: Keys) -> Row {
    Row {
        keys,
        own: Some("api=chancery"),
        ..row(name, "sign", 2_000, 50)
    }
}

#[rustfmt::skip]
static ROWS: [Row; 14] = [
    for_own_agent("X.509-SVIDs for `chancery-agent`, 50 a call", Keys::Memory),
    row("X.509-SVIDs by SPIRE's API, 1 a call", "sign", 30_000, 1),
    Row { own: Some("api=chancery"), ..row("JWT-SVIDs for `chancery-agent`", "jwt", 30_000, 1) },
    row("JWT-SVIDs by SPIRE's API", "jwt", 30_000, 1),
    row("attestations at 20 a second", "attest", LOW_RATE, 1),
    row("new entries at 20 a second", "register", LOW_RATE, 1),
    row("attestations", "attest", 2_500, 1),
    Row { has_certificates: true, ..row("attestations by `x509pop`", "attest", 2_500, 1) },
    row("renewals of agents' own SVIDs", "renew", 2_500, 1),
    row("new entries, 1 a call", "register", 10_000, 1),
    row("new entries, 50 a call", "register", 800, 50),
    for_own_agent("X.509-SVIDs, 50 a call; SoftHSM, mode `direct`", Keys::SoftHsm("direct")),
    for_own_agent("X.509-SVIDs, 50 a call; SoftHSM, mode `intermediate`", Keys::SoftHsm("intermediate")),
    // Last, so that its thousands of agents and entries cannot slow another row.
    row("polls of 5,000 stock agents, every 5 s", "steady", 0, 1),
];

/// The rows that have one of these texts in their name, or all without a text. A whole name
/// chooses only its row.
pub(super) fn chosen(texts: &[&str]) -> anyhow::Result<Vec<&'static Row>> {
    let matches = |row: &Row, text: &str| match ROWS.iter().any(|row| row.name == text) {
        true => row.name == text,
        false => row.name.contains(text),
    };
    for text in texts {
        let names: Vec<_> = ROWS.iter().map(|row| row.name).collect();
        ensure!(
            ROWS.iter().any(|row| matches(row, text)),
            "no row has {text:?} in its name; the rows are:\n{}",
            names.join("\n")
        );
    }
    let is_chosen = |row: &&Row| texts.is_empty() || texts.iter().any(|text| matches(row, text));
    Ok(ROWS.iter().filter(is_chosen).collect())
}

impl<'a> Bench<'a> {
    pub(super) fn new(runs: &'a Runs) -> anyhow::Result<Self> {
        let bench = Self {
            runs,
            folder: tempfile::tempdir()?,
        };
        let (key, mut params) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            CertificateParams::default(),
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        std::fs::write(bench.ca(), params.self_signed(&key)?.pem())?;
        // Only its owner can read a temporary file.
        let file = tempfile::NamedTempFile::new_in(bench.folder.path())?;
        std::fs::write(&file, key.serialize_pem())?;
        file.persist(bench.ca().with_extension("key"))?;
        Ok(bench)
    }

    /// The certificate of the CA that servers must trust for `x509pop`.
    pub(super) fn ca(&self) -> PathBuf {
        self.folder.path().join("ca.pem")
    }

    /// Starts three nodes without rate limits, from the folder `programs`.
    pub(super) fn cluster(&self, keys: Keys, programs: &Path) -> anyhow::Result<Cluster> {
        let (keys, mode) = match keys {
            Keys::Memory => ("memory", "direct"),
            Keys::SoftHsm(mode) => ("softhsm", mode),
        };
        let extra = format!(
            "\n[ratelimit]\nattestation = false\nsigning = false\n[issuance]\nmode = \"{mode}\"\n\
             [node_attestors.x509pop]\nca_bundle_path = \"{}\"\n",
            self.ca().display()
        );
        Cluster::start(&Options {
            keys,
            extra: &extra,
            env: &[("CHANCERY_BIN_DIR", &programs.to_string_lossy())],
            has_own_defaults: true,
            ..Options::default()
        })
    }

    /// Measures a row on a Chancery cluster.
    pub(super) fn measure_cluster(&self, row: &Row, cluster: &Cluster) -> anyhow::Result<Cost> {
        let file = cluster.dir().join("cluster.json");
        let mut target = vec![format!("--cluster={}", file.display())];
        target.extend(row.own.map(|setting| format!("--set={setting}")));
        self.measure(row, &target, None)
    }

    /// Measures a row on the servers that the flags `target` name. The time of `database` counts too.
    pub(super) fn measure(
        &self,
        row: &Row,
        target: &[String],
        database: Option<&Postgres>,
    ) -> anyhow::Result<Cost> {
        let folder = tempfile::tempdir()?;
        let seconds = row.seconds(self.runs);
        let settings: &[&str] = match row.is_fleet() {
            true => &FLEET,
            false => &["warmup=1s", "in_flight=32"],
        };
        let mut command = Command::new(bin_dir()?.join("chancery-load"));
        command.current_dir(folder.path()).stdin(Stdio::null());
        command.args(["run", "--scenario", row.scenario, "--report", "."]);
        command.arg("--displace-audit-events");
        command
            .args(settings.iter().map(|setting| format!("--set={setting}")))
            .args(target);
        command.arg(format!("--set=duration={seconds}s"));
        command.arg(format!("--set=rate={}", row.rate));
        command.arg(format!("--set=batch={}", row.batch));
        if row.has_certificates {
            let (certificate, key) = (self.ca(), self.ca().with_extension("key"));
            command.arg("--set=attestor=x509pop");
            command.arg(format!("--set=ca_cert_path={}", certificate.display()));
            command.arg(format!("--set=ca_key_path={}", key.display()));
        }
        if database.is_some() {
            // Only the measured period counts, not the work before and after it.
            for (at, file) in [(0, "before"), (seconds, "after")] {
                command.arg(format!(
                    "--exec={at}s: cat /proc/[0-9]*/stat >{file} 2>/dev/null || :"
                ));
            }
        }
        // The exit code says that the rate was not reached, which is intended.
        let output = command.output().context("chancery-load")?;
        let report = Report::read(folder.path()).with_context(|| text(&output))?;
        let (done, failed) = (report.all.done, report.all.failed);
        ensure!(done > 100 * failed, "calls failed: {}", text(&output));
        let milliseconds = report.cpu_ms_per_operation;
        let mut milliseconds = milliseconds.context("the report has no processor time")?;
        if let Some(database) = database {
            let used = |file| {
                let stats = std::fs::read_to_string(folder.path().join(file))?;
                anyhow::Ok(usage::time_with_children(&stats, &database.pids()))
            };
            let used = used("after")?.saturating_sub(used("before")?);
            milliseconds += 1000.0 * used.as_secs_f64() / done as f64;
        }
        if row.is_fleet() {
            return fleet_cost(&report.operations, milliseconds).with_context(|| text(&output));
        }
        Ok(Cost {
            microseconds: 1000.0 * milliseconds / f64::from(row.batch),
            per_second: report.all.rate * f64::from(row.batch),
            jwt_p99: None,
        })
    }
}

/// Charges all processor time to the polls. `milliseconds` is the mean for an operation of any kind.
fn fleet_cost(operations: &[report::Row], milliseconds: f64) -> anyhow::Result<Cost> {
    let succeeded = |name: &str| {
        operations
            .iter()
            .find(|calls| calls.name == name && calls.done > 100 * calls.failed)
            .with_context(|| format!("at least 1 % of the calls of `{name}` failed"))
    };
    let all: f64 = operations.iter().map(|calls| calls.rate).sum();
    let polls = succeeded("sync")?.rate;
    Ok(Cost {
        microseconds: 1000.0 * milliseconds * all / polls,
        per_second: polls,
        jwt_p99: Some(1000.0 * succeeded("jwt")?.latency.p99),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleet_cost_counts_all_time_and_refuses_failed_jwt_calls() {
        let calls = |name: &str, rate: u32, failed, p99| report::Row {
            name: name.into(),
            rate: rate.into(),
            done: rate.into(),
            failed,
            latency: report::Latency {
                p99,
                ..Default::default()
            },
        };
        let fleet = |failed| {
            [
                calls("jwt", 100, failed, 4.0),
                calls("sync", 1000, 0, 200.0),
            ]
        };
        let cost = fleet_cost(&fleet(0), 0.5).unwrap();
        assert_eq!((cost.microseconds, cost.jwt_p99), (550.0, Some(4000.0)));
        assert!(fleet_cost(&fleet(2), 0.5).is_err());
    }

    #[test]
    fn chosen_takes_a_whole_name_or_parts_of_names() {
        let names = |texts: &[&str]| -> Vec<_> {
            chosen(texts).unwrap().iter().map(|row| row.name).collect()
        };
        assert_eq!(names(&[]).len(), ROWS.len());
        assert_eq!(names(&["attestations"]), ["attestations"]);
        assert_eq!(names(&["attest", "JWT"]).len(), 5);
        let error = chosen(&["JWT", "nothing"]).err().unwrap().to_string();
        assert!(error.contains("\"nothing\"") && error.contains("JWT-SVIDs"));
    }
}
