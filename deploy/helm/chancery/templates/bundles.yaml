{{- $server := list . "server" }}
{{- $name := include "chancery.fullname" . }}
{{- $maps := .Values.server.extraBundleConfigMaps }}
{{- if ne (include "chancery.agentNamespace" .) .Release.Namespace }}
{{- $maps = dict "name" (printf "%s/%s-bundle" (include "chancery.agentNamespace" .) $name) | append $maps }}
{{- end }}
{{- /* The leader creates the record itself, so that no sync can empty, prune or delete it. */}}
{{- $record := include "chancery.record" . }}
{{- with $record }}
{{- $maps = dict "name" . "create" false | append $maps }}
{{- end }}
# The leader writes the trust bundle into these ConfigMaps.
apiVersion: v1
kind: ConfigMap
{{ include "chancery.metadata" (list . "bundle" "server") }}
{{- range $maps }}
{{- if not .kube_config_file }}
{{- $map := dict "namespace" (dir .name) "name" (base .name) }}
{{- $role := dict "namespace" $map.namespace "name" (printf "%s:%s-server:%s" $.Release.Namespace $name $map.name) }}
{{- if dig "create" true . }}
---
apiVersion: v1
kind: ConfigMap
{{ include "chancery.metadataWith" (list $server $map) }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "chancery.metadataWith" (list $server $role) }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ quote $map.name }}], verbs: [{{ if eq .name $record }}create, {{ end }}patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "chancery.metadataWith" (list $server $role) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $role.name }}}
subjects: [{kind: ServiceAccount, name: {{ include "chancery.serviceAccount" $server | quote }}, namespace: {{ quote $.Release.Namespace }}}]
{{- end }}
{{- end }}
