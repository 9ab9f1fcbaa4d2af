# Prometheus rules for Chancery's servers; the hosts need no scraping. The servers of one cluster must have the same `job` label.
groups:
  - name: chancery
    rules:
      - alert: ChanceryAbsent
        expr: absent(chancery_ready)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No server reports metrics."
          description: "Check the targets in Prometheus, `metrics.address` on the servers, and whether they run."
          runbook_url: docs/guides/monitoring.md#chanceryabsent
      - alert: ChanceryClusterDown
        expr: group by (job) (max_over_time(chancery_ready[1d])) unless group by (job) (chancery_ready)
          or group by (job) (ALERTS{alertname='ChanceryClusterDown'}) and max by (job) (up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "All servers of {{ $labels.job }} have stopped reporting metrics."
          description: "Run `chancery status` on a server. If none runs, start all of them before the SVIDs of workloads expire."
          runbook_url: docs/guides/monitoring.md#chanceryclusterdown
      - alert: ChanceryScrapeMissing
        expr: max by (job) (chancery_members_reachable) > count by (job) (chancery_ready)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A server of {{ $labels.job }} runs, but Prometheus does not scrape it."
          description: "Compare the targets in Prometheus with `chancery member list`, and check `metrics.address` on the missing server."
          runbook_url: docs/guides/monitoring.md#chanceryscrapemissing
      - alert: ChanceryQuorumLost
        expr: max by (job) (chancery_condition{name=~"quorum_lost|no_leader|state_stale"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server of {{ $labels.job }} has no quorum, and will stop issuing SVIDs."
          description: "Run `chancery status` on each server that runs. Start the voters that are down, or repair the network between them."
          runbook_url: docs/guides/monitoring.md#chanceryquorumlost
      - alert: ChanceryNotIssuing
        expr: max by (job, instance) (chancery_condition{name=~"not_issuing|signing_stopped|signing_limited"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The server {{ $labels.instance }} cannot sign SVIDs."
          description: "Run `chancery status` for the cause and the remedy. Until then, agents use the other servers."
          runbook_url: docs/guides/monitoring.md#chancerynotissuing
      - alert: ChanceryNoRedundancy
        expr: max by (job) (chancery_failure_tolerance) == 0 and max by (job) (chancery_voters_expected) > 2
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "One more failed server would stop {{ $labels.job }}."
          description: "Run `chancery status`, and start or replace the server that it names. Restart no other server until then."
          runbook_url: docs/guides/monitoring.md#chancerynoredundancy
      - alert: ChanceryAuthorityNotRenewed
        expr: max by (job, name) (chancery_condition{name=~"rotation_overdue|certificate_overdue|upstream_failing|parent_unreachable|parent_locked_out"}) == 1
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} cannot get its next CA ({{ $labels.name }}), and stops signing when the present one expires."
          description: "Run `chancery status` for the cause and the remedy. Without access to the cluster, run `chancery help {{ $labels.name }}`."
          runbook_url: docs/guides/monitoring.md#chanceryauthoritynotrenewed
      - alert: ChanceryHostsFailing
        expr: max by (job, name) (chancery_condition{name=~"hosts_silent|hosts_unhealthy|hosts_vanished|hosts_refused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Workloads on some hosts of {{ $labels.job }} may lose their SVIDs ({{ $labels.name }})."
          description: "Run `chancery status`. It names the hosts, and says what to do."
          runbook_url: docs/guides/monitoring.md#chanceryhostsfailing
      - alert: ChanceryBackupOld
        expr: time() - max by (job) (chancery_last_backup_timestamp_seconds) > 172800
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had no backup for two days."
          description: "Run `chancery status`, and read its line about the last backup."
          runbook_url: docs/guides/monitoring.md#chancerybackupold
      # These two cover every other condition, also those of later releases.
      - alert: ChanceryCritical
        expr: max by (job, name) (chancery_condition{severity="critical", name!~"quorum_lost|no_leader|state_stale|not_issuing|signing_stopped|signing_limited|certificate_overdue"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has the critical condition {{ $labels.name }}."
          description: "Run `chancery status` for the cause and the remedy. Without access to the cluster, run `chancery help {{ $labels.name }}`."
          runbook_url: docs/guides/monitoring.md#chancerycritical
      - alert: ChanceryWarning
        expr: max by (job, name) (chancery_condition{severity!="critical", name!~"rotation_overdue|certificate_overdue|upstream_failing|parent_unreachable|parent_locked_out|hosts_silent|hosts_unhealthy|hosts_vanished|hosts_refused"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has the condition {{ $labels.name }}."
          description: "Run `chancery status` for the cause and the remedy. Without access to the cluster, run `chancery help {{ $labels.name }}`."
          runbook_url: docs/guides/monitoring.md#chancerywarning
