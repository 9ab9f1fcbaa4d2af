# Prometheus rules. The servers of one cluster must have the same `job` label.
groups:
  - name: chancery
    rules:
      - alert: ChanceryAbsent
        expr: absent(chancery_ready)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No server reports metrics.
          runbook_url: docs/kubernetes.md#troubleshooting
      - alert: ChanceryNoLeader
        expr: sum by (job) (chancery_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader and accepts no writes.
          runbook_url: docs/runbooks/recover-from-one-survivor.md#what-works-without-a-majority
      - alert: ChanceryNotIssuing
        expr: chancery_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} cannot issue SVIDs.
          runbook_url: docs/telemetry.md#health
      - alert: ChanceryStateStale
        expr: chancery_freshness_seconds > 120
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} reaches no quorum and will stop issuing.
          runbook_url: docs/runbooks/recover-from-one-survivor.md#what-works-without-a-majority
      - alert: ChanceryMemberDown
        expr: max by (job) (chancery_members - chancery_members_reachable) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member does not answer.
          runbook_url: docs/kubernetes.md#members-and-volumes
      - alert: ChanceryVoterMissing
        expr: max by (job) (chancery_voters_expected - chancery_voters) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A voter has not joined or caught up.
          runbook_url: docs/runbooks/change-members.md#errors
      - alert: ChanceryKeysUnusable
        expr: chancery_signer_usable == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} cannot use its CA keys.
          runbook_url: docs/keys.md#if-the-hsm-is-unavailable
      - alert: ChanceryRotationOverdue
        expr: chancery_authority_overdue == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The next authority cannot take over.
          runbook_url: docs/authorities.md#if-a-rotation-is-overdue
      - alert: ChanceryDiskFull
        expr: chancery_disk_short == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} refuses writes because its disk is full.
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md#writes-are-refused-because-of-low-disk-space
      - alert: ChanceryClockWrong
        expr: abs(chancery_clock_offset_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} differs from the others.
          runbook_url: docs/runbooks/clocks.md
      - alert: ChanceryBackupOld
        expr: time() - max by (job) (chancery_last_backup_timestamp_seconds) > 172800
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster has had no backup for two days.
          runbook_url: docs/runbooks/back-up-and-restore.md
      - alert: ChanceryOverloaded
        expr: sum by (job) (rate(chancery_signing_refused_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Servers refuse calls because too many SVIDs wait.
          runbook_url: docs/pacing.md#metrics-to-watch
      - alert: ChanceryPluginFails
        expr: chancery_plugin_up == 0 or increase(chancery_plugin_restarts_total[10m]) > 2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The plugin {{ $labels.name }} does not run, or is restarted again and again.
          runbook_url: docs/plugins.md#failures
      - alert: ChanceryRegistrarCannotWatch
        expr: rate(chancery_registrar_watch_errors_total[3m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: New pods of cluster {{ $labels.cluster }} get no identity.
          runbook_url: docs/kubernetes/registrar.md#outages
      - alert: ChanceryResourceInvalid
        expr: chancery_registrar_resource_errors > 0 and on (job, instance) chancery_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A custom resource of cluster {{ $labels.cluster }} has an error.
          runbook_url: docs/kubernetes/registrar.md#status
