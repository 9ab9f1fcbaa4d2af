{{- $agent := .Values.agent }}
{{- $wanted := toString $agent.priorityClassQuota }}
{{- $onGke := or (contains "-gke" .Capabilities.KubeVersion.Version) (.Capabilities.APIVersions.Has "networking.gke.io/v1") }}
{{- if and (or $agent.enabled .Values.csiDriver.enabled) (hasPrefix "system-" (toString $agent.priorityClassName)) (or (eq $wanted "true") (and (eq $wanted "auto") $onGke)) }}
apiVersion: v1
kind: ResourceQuota
{{ include "chancery.metadata" (list . "agent") }}
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [{{ quote $agent.priorityClassName }}]}]
{{- end }}
