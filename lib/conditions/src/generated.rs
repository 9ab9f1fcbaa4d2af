//! Tests that compare the docs and the chart's alerts with the catalogue. `CHANCERY_BLESS=1` writes
//! them.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use chancery_base::golden::{check_file, check_table};

use crate::catalogue::{of_agent, of_server};
use crate::{Kind, Severity};

/// The beginning of the chart's rules, with the alerts that no server can raise as a condition.
const OTHER_ALERTS: &str = "\
# Prometheus rules, generated from lib/conditions/src/catalogue. The servers of one cluster must have the same `job` label.
groups:
  - name: chancery
    rules:
      - alert: ChanceryAbsent
        expr: absent(chancery_ready)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No server reports metrics.
          runbook_url: docs/guides/kubernetes.md#troubleshooting
      - alert: ChanceryClusterDown
        expr: group by (job) (max_over_time(chancery_ready[1d])) unless group by (job) (chancery_ready)
          or group by (job) (ALERTS{alertname='ChanceryClusterDown'}) and max by (job) (up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: All servers of a cluster have stopped reporting metrics.
          runbook_url: docs/runbooks/cold-start.md
      - alert: ChanceryBackupOld
        expr: time() - max by (job) (chancery_last_backup_timestamp_seconds) > 172800
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster has had no backup for two days.
          runbook_url: docs/runbooks/back-up-and-restore.md
";

/// The beginning of the agents' group.
const OTHER_AGENT_ALERTS: &str = "  - name: chancery-agent
    rules:
      - alert: ChanceryAgentsDown
        expr: group by (job) (max_over_time(chancery_agent_build_info[1h])) unless group by (job) (chancery_agent_build_info)
          or group by (job) (ALERTS{alertname='ChanceryAgentsDown'}) and max by (job) (up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: All agents of a job have stopped reporting metrics.
          runbook_url: docs/reference/agent.md#outages
      - alert: ChanceryAgentEntriesOld
        expr: time() - (chancery_agent_last_sync_timestamp_seconds > 0) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An agent has not confirmed its registration entries for ten minutes.
          runbook_url: docs/reference/agent.md#outages
";

fn table(heading: &str, kinds: impl Iterator<Item = &'static Kind>) -> String {
    let mut table =
        format!("| {heading} | severity | meaning | what to do |\n| --- | --- | --- | --- |\n");
    for kind in kinds {
        let (name, severity) = (kind.name, kind.severity.as_str());
        let (meaning, remedy, runbook) = (kind.meaning, kind.remedy, kind.runbook);
        let row = format!("`{name}` | {severity} | {meaning} | {remedy} [More](../{runbook})");
        writeln!(table, "| {row} |").unwrap();
    }
    table
}

/// One alert for each kind. `no_leader` becomes `PREFIXNoLeader`; `series` returns its query.
fn alerts(
    prefix: &str,
    kinds: impl Iterator<Item = &'static Kind>,
    series: fn(&str) -> String,
) -> String {
    let mut rules = String::new();
    for kind in kinds {
        let alert = kind.name.split('_').fold(prefix.to_owned(), |name, word| {
            name + &word[..1].to_uppercase() + &word[1..]
        });
        let (series, severity) = (series(kind.name), kind.severity.as_str());
        let (meaning, remedy, runbook) = (kind.meaning, kind.remedy, kind.runbook);
        // Longer than one failure is noted.
        let wait = match kind.severity {
            Severity::Critical => "2m",
            Severity::Warning => "5m",
        };
        write!(
            rules,
            "      - alert: {alert}
        expr: {series} == 1
        for: {wait}
        labels: {{severity: {severity}}}
        annotations:
          summary: {meaning:?}
          description: {remedy:?}
          runbook_url: docs/{runbook}
"
        )
        .unwrap();
    }
    rules
}

#[test]
fn docs_list_every_kind() {
    check_table(
        "docs/reference/conditions.md",
        &table("server", of_server()),
    );
    check_table("docs/reference/conditions.md", &table("agent", of_agent()));
}

#[test]
fn chart_has_an_alert_for_every_kind() {
    let servers = alerts("Chancery", of_server(), |name| {
        format!("max by (job) (chancery_condition{{name=\"{name}\"}})")
    });
    let agents = alerts("ChanceryAgent", of_agent(), |name| {
        format!("chancery_agent_condition{{name=\"{name}\"}}")
    });
    let rules = [OTHER_ALERTS, &servers, OTHER_AGENT_ALERTS, &agents].concat();
    check_file("deploy/helm/chancery/files/alerts.yaml", &rules);
}

#[test]
fn kinds_have_unique_names_and_whole_sentences() {
    for kinds in [Vec::from_iter(of_server()), Vec::from_iter(of_agent())] {
        let mut names = BTreeSet::new();
        for kind in kinds {
            let name = kind.name;
            assert!(names.insert(name), "{name} is declared twice");
            let is_snake_case = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
            assert!(name.bytes().all(is_snake_case), "{name}");
            for text in [kind.meaning, kind.remedy] {
                assert!(text.ends_with('.') && !text.contains('|'), "{name}: {text}");
            }
        }
    }
}

#[test]
fn runbooks_name_existing_headings() {
    for kind in of_server().chain(of_agent()) {
        let (page, anchor) = kind.runbook.split_once('#').unwrap_or((kind.runbook, ""));
        let text = std::fs::read_to_string(format!("../../docs/{page}")).expect(kind.runbook);
        let headings = text.lines().filter(|line| line.starts_with('#'));
        let mut anchors = headings.map(|heading| {
            let words = heading.trim_start_matches(['#', ' ']).to_lowercase();
            let words = words.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
            words.replace(' ', "-")
        });
        let exists = anchor.is_empty() || anchors.any(|found| found == anchor);
        assert!(exists, "{}: {}", kind.name, kind.runbook);
    }
}
