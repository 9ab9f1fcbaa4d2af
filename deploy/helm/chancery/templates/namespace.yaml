{{- if .Values.agent.createNamespace }}
apiVersion: v1
kind: Namespace
{{- $labels := dict "pod-security.kubernetes.io/enforce" "privileged" }}
{{ include "chancery.metadataWith" (list (list . "agent") (dict "name" .Values.agent.namespace "namespace" "" "labels" $labels)) }}
{{- end }}
