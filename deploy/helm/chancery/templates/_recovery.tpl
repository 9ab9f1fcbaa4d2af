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
  {{- range $key := list "undoFrom" "undoUntil" "undoActor" }}
  {{- with get $values $key }}
  {{ snakecase $key }}: {{ quote . }}
  {{- end }}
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
{{- else }}
{{- include "chancery.checkRecoveryEnded" . }}
{{- end }}
{{- end }}

{{/* Helm and git keep values, so what one recovery may accept or undo would also apply to the next. */}}
{{- define "chancery.checkRecoveryEnded" -}}
{{- $config := .Values.server.config.recovery | default dict }}
{{- if not $config.cluster_id }}
{{- $values := pick (.Values.recovery | default dict) "stolenCluster" "acceptIncompleteLog" "acceptNewRoots" "shortStore" "undoFrom" "undoUntil" "undoActor" }}
{{- $keys := pick $config "stolen_cluster" "accept_incomplete_log" "accept_new_roots" "short_store" "skip_replay" "undo_from" "undo_until" "undo_actor" }}
{{- range $path, $section := dict "recovery" $values "server.config.recovery" $keys }}
{{- range $key, $value := $section }}
{{- if $value }}
{{- $reset := kindIs "bool" $value | ternary "false" (eq $path "recovery" | ternary "" "null") }}
{{- fail (printf "%s.%s is only for one recovery, but recovery.clusterID is empty. Remove it from your values, or pass --set %s.%s=%s" $path $key $path $key $reset) }}
{{- end }}
{{- end }}
{{- end }}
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
