{{- $values := .Values.backup | default dict }}
{{- if $values.schedule }}
{{- if not $values.volume }}
{{- fail "backup.volume is required, for example --set backup.volume.persistentVolumeClaim.claimName=backups" }}
{{- end }}
{{- $backup := list . "backup" }}
{{- $name := printf "%s-backup" (include "chancery.fullname" .) }}
{{- $pods := until (int .Values.server.replicas) }}
apiVersion: v1
kind: ServiceAccount
{{ include "chancery.metadata" $backup }}
---
# A server sends backups only on its admin socket, which only a command in its pod can reach.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "chancery.metadata" $backup }}
rules:
  {{- range $resource, $verbs := dict "pods" "get" "pods/exec" "get, create" }}
  - apiGroups: [""]
    resources: [{{ $resource }}]
    verbs: [{{ $verbs }}]
    resourceNames:
      {{- range $pods }}
      - {{ include "chancery.fullname" $ }}-server-{{ . }}
      {{- end }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "chancery.metadata" $backup }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: CronJob
{{ include "chancery.metadata" $backup }}
spec:
  schedule: {{ quote $values.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A job that cannot start must fail, because it blocks the next ones.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels: {{- include "chancery.jobLabels" $backup | nindent 12 }}
        spec:
          {{- include "chancery.backupPod" . | nindent 10 }}
          initContainers:
            - name: save
              {{- include "chancery.kubectlContainer" . | nindent 14 }}
              command:
                - sh
                - -c
                - |
                  for pod in {{ join " " $pods }}; do
                    kubectl exec "$SERVER-$pod" -c server -- chancery backup save -file - >/work/backup && exit
                  done
                  exit 1
              volumeMounts:
                - {name: work, mountPath: /work}
          containers:
            - name: store
              {{- include "chancery.container" (list . "chancery") | nindent 14 }}
              args: [backup, copy, -from, /work/backup, -directory, /backups, -keep, {{ int $values.keep | quote }}]
              resources: {{ toJson $values.resources }}
              volumeMounts:
                - {name: work, mountPath: /work, readOnly: true}
                - {name: backups, mountPath: /backups}
{{- $recovery := .Values.recovery | default dict }}
{{- if hasSuffix ".backup" ($recovery.backup | default "") }}
{{- $pod := include "chancery.backupPod" . }}
{{- $container := include "chancery.kubectlContainer" . }}
{{- $labels := include "chancery.jobLabels" $backup }}
{{- /* A Job cannot be changed, so another template gets another name. */}}
{{- $hash := print $pod $container $labels (toJson $recovery) | sha256sum | trunc 6 }}
---
# Copies the backup to the pod that restores it. The server decides whether it does, so running again is harmless.
apiVersion: batch/v1
kind: Job
{{ include "chancery.metadata" (list . (print "restore-" $hash) "backup") }}
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- $pod | nindent 6 }}
      containers:
        - name: copy
          {{- $container | nindent 10 }}
          command:
            - sh
            - -c
            - |
              name={{ $recovery.backup }}
              if [ ! -f "/backups/$name" ]; then
                echo "backup.volume has no file $name; it has:" /backups/*.backup
                exit 1
              fi
              # The pod may be restarting.
              until kubectl exec -i "$SERVER-{{ int $recovery.pod }}" -c server -- \
                  chancery backup copy -from - -file "/var/lib/chancery/$name" -force <"/backups/$name"; do
                sleep 5
              done
          volumeMounts:
            - {name: work, mountPath: /work}
            - {name: backups, mountPath: /backups, readOnly: true}
{{- end }}
{{- if .Values.monitoring.prometheusOperator }}
{{- $cronJob := printf "{namespace=%q, cronjob=%q}" .Release.Namespace $name }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "chancery.metadataWith" (list $backup (dict "labels" .Values.monitoring.labels)) }}
spec:
  groups:
    - name: chancery-backup
      rules:
        # The metrics are from kube-state-metrics. A CronJob that never succeeded has no time of success.
        - alert: ChanceryScheduledBackupFailed
          expr: >-
            kube_cronjob_status_last_schedule_time{{ $cronJob }}
            unless on (namespace, cronjob)
            kube_cronjob_status_last_successful_time{{ $cronJob }}
            >= on (namespace, cronjob) kube_cronjob_status_last_schedule_time{{ $cronJob }}
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: The last scheduled backup did not succeed.
            description: Read the log of the last job of the CronJob {{ $name }}.
            {{- if contains "://" .Values.monitoring.docsUrl }}
            runbook_url: {{ .Values.monitoring.docsUrl }}/runbooks/recovery-on-kubernetes.md#backups-of-the-state
            {{- end }}
{{- end }}
{{- end }}
