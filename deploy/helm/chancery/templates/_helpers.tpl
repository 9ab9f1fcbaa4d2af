{{/* Templates with a component take (list $ COMPONENT), such as (list $ "server"). */}}

{{/* The beginning of the names of all objects. */}}
{{- define "chancery.fullname" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "chancery.agentNamespace" -}}
{{ .Values.agent.namespace | default .Release.Namespace }}
{{- end }}

{{- define "chancery.namespace" -}}
{{ has (last .) (list "agent" "csi-driver") | ternary (include "chancery.agentNamespace" (first .)) (first .).Release.Namespace }}
{{- end }}

{{- define "chancery.selector" -}}
app.kubernetes.io/name: {{ (first .).Values.nameOverride | default "chancery" | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "chancery.labels" -}}
{{- $root := first . -}}
{{- $release := dict "app.kubernetes.io/version" ($root.Chart.AppVersion | replace "+" "-") "app.kubernetes.io/managed-by" $root.Release.Service -}}
{{ merge (include "chancery.selector" . | fromYaml) $release $root.Values.commonLabels | toYaml }}
{{- end }}

{{/* Takes (list $ SUFFIX COMPONENT), or (list $ COMPONENT) if both are the same. */}}
{{- define "chancery.metadata" -}}
{{ include "chancery.metadataWith" (list . dict) }}
{{- end }}

{{/* Takes the list of chancery.metadata and a map with any of name, namespace, labels and annotations. The namespace "" is none. */}}
{{- define "chancery.metadataWith" -}}
{{- $of := first . }}
{{- $more := last . }}
{{- $root := first $of -}}
metadata:
  name: {{ $more.name | default (printf "%s-%s" (include "chancery.fullname" $root) (index $of 1)) | quote }}
  {{- with dig "namespace" (include "chancery.namespace" $of) $more }}
  namespace: {{ quote . }}
  {{- end }}
  {{- with merge (dict) ($more.annotations | default dict) $root.Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
  labels: {{- merge (include "chancery.labels" $of | fromYaml) (dict "chancery/release-namespace" (first $of).Release.Namespace) ($more.labels | default dict) | toYaml | nindent 4 }}
{{- end }}

{{/* The DNS name of all servers, and the domain of each. */}}
{{- define "chancery.members" -}}
{{ include "chancery.fullname" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* NAMESPACE/NAME of the copy of the trust bundle that outlasts the release and its namespace; empty if there is none. */}}
{{- define "chancery.record" -}}
{{- if and .Values.server.enabled .Values.backup.recordNamespace -}}
{{ .Values.backup.recordNamespace }}/{{ .Release.Namespace }}.{{ include "chancery.fullname" . }}-bundle
{{- end }}
{{- end }}

{{/* Name of the Secret with the key cluster-secret. */}}
{{- define "chancery.clusterSecret" -}}
{{ .Values.server.existingSecret | default (printf "%s-%s" (include "chancery.fullname" .) (.Values.gitOps | ternary "cluster-secret" "server")) }}
{{- end }}

{{/* Name of the Secret with the PIN or the passphrase of the CA keys; empty if they have none. */}}
{{- define "chancery.keysSecret" -}}
{{- $isGenerated := and .Values.backup.existingSecret (eq .Values.server.keys.backend "disk") -}}
{{ .Values.server.keys.existingSecret | default ($isGenerated | empty | ternary "" (printf "%s-passphrase" (include "chancery.fullname" .))) }}
{{- end }}

{{/* The names of the servers' claims, as JSON. They do not depend on the number of replicas, so that scaling needs no new permission. */}}
{{- define "chancery.claims" -}}
{{- $names := list -}}
{{- range until 7 }}{{ $names = printf "data-%s-server-%d" (include "chancery.fullname" $) . | append $names }}{{ end -}}
{{ toJson $names }}
{{- end }}

{{/* The values of a component. */}}
{{- define "chancery.values" -}}
{{ get (first .).Values (last . | replace "csi-driver" "csiDriver") | toJson }}
{{- end }}

{{- define "chancery.serviceAccount" -}}
{{ (include "chancery.values" . | fromJson).serviceAccount.name | default (printf "%s-%s" (include "chancery.fullname" (first .)) (last .)) }}
{{- end }}

{{/* The port of an address such as 0.0.0.0:8443. */}}
{{- define "chancery.port" -}}
{{ splitList ":" . | last }}
{{- end }}

{{/* Takes (list $ SERVICE PORT): the values of a Service of the servers, and the defaults of its port. */}}
{{- define "chancery.serviceSpec" -}}
{{- $service := index . 1 -}}
spec:
  {{- omit $service "annotations" "port" "nodePort" | toYaml | nindent 2 }}
  selector: {{- include "chancery.selector" (list (first .) "server") | nindent 4 }}
  ports: [{{ merge (pick $service "port" "nodePort") (last .) | toJson }}]
{{- end }}

{{/* The value of the label by which the release's registrar knows its resources, also while its class changes. */}}
{{- define "chancery.ownerLabel" -}}
release-{{ printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 16 }}
{{- end }}

{{/* Takes (list $ SPEC). Adds the registrar's class to the spec of a custom resource that has none. With watchClassless, "" stays. */}}
{{- define "chancery.withClass" -}}
{{- $spec := deepCopy (last .) }}
{{- $registrar := (first .).Values.registrar }}
{{- if and $registrar.className (not (and $registrar.watchClassless (hasKey $spec "className"))) }}
{{- $spec = merge $spec (dict "className" $registrar.className) }}
{{- end }}
{{- toJson $spec }}
{{- end }}

{{/* Takes two maps, and adds the keys of the second that the first lacks. Unlike merge, it keeps false and "". */}}
{{- define "chancery.addMissing" -}}
{{- $into := first . }}
{{- range $key, $value := last . }}
{{- if not (hasKey $into $key) }}
{{- $_ := set $into $key $value }}
{{- else if and (kindIs "map" $value) (kindIs "map" (get $into $key)) }}
{{- include "chancery.addMissing" (list (get $into $key) $value) }}
{{- end }}
{{- end }}
{{- end }}
