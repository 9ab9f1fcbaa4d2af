{{/* The section [recovery] of chancery.toml, as YAML. */}}
{{- define "chancery.recoveryConfig" -}}
{{- $values := .Values.recovery | default dict }}
{{- $address := printf "%s-server-%%d.%s:8082" (include "chancery.fullname" .) (include "chancery.members" .) }}
{{- if $values.clusterID -}}
recovery:
  cluster_id: {{ quote $values.clusterID }}
  node: {{ printf $address (int $values.pod) }}
  {{- with $values.backup }}
  {{- if contains "://" . }}
  backup_address: {{ quote . }}
  {{- else }}
  backup_file: /var/lib/chancery/{{ . }}
  {{- end }}
  {{- if not (hasSuffix ".backup" .) }}
  {{- $_ := required "a full backup needs recovery.existingSecret, a Secret with the key `recovery-key`" $values.existingSecret }}
  {{- end }}
  {{- end }}
  {{- if $values.existingSecret }}
  recovery_key_file: /run/secrets/chancery/recovery-key
  {{- end }}
  {{- if $values.newKeySecret }}
  new_recovery_key_file: /run/secrets/chancery/new-recovery-key
  {{- end }}
  {{- with $values.stolenCluster }}
  stolen_cluster: {{ quote . }}
  {{- end }}
  {{- if $values.acceptIncompleteLog }}
  accept_incomplete_log: true
  {{- end }}
  accept_new_roots: {{ $values.acceptNewRoots | default false }}
  short_store: {{ $values.shortStore | default false }}
  {{- with untilStep 3 (int .Values.server.replicas) 1 }}
  other_peers:
    {{- range . }}
    - {{ printf $address . }}
    {{- end }}
  {{- end }}
{{- else if $values.backup }}
{{- fail "recovery.backup needs recovery.clusterID, the cluster to replace; `chancery status -verbose` shows it" }}
{{- end }}
{{- end }}

{{/* What the pods of both jobs share. */}}
{{- define "chancery.backupPod" -}}
{{ include "chancery.jobPod" . }}
serviceAccountName: {{ include "chancery.fullname" . }}-backup
restartPolicy: Never
volumes:
  - {name: work, emptyDir: {}}
  - {{ merge (dict "name" "backups") .Values.backup.volume | toJson }}
{{- end }}

{{/* A container that runs a shell script with kubectl. $SERVER is the name of a server's pod without its number. */}}
{{- define "chancery.kubectlContainer" -}}
{{- $container := include "chancery.container" (list . "chancery") | fromYaml }}
{{- $image := required "backup.kubectlImage is required: an image with sh and kubectl" .Values.backup.kubectlImage }}
{{- set $container "image" $image | toYaml }}
resources: {{ toJson .Values.backup.resources }}
env:
  - {name: HOME, value: /work}
  - {name: SERVER, value: {{ include "chancery.fullname" . }}-server}
{{- end }}
