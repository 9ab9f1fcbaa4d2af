{{- $server := list . "server" }}
{{- $values := .Values.monitoring }}
{{- if $values.prometheusOperator }}
{{- if .Values.server.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "chancery.metadataWith" (list $server (pick $values "labels")) }}
spec:
  selector:
    matchLabels: {{- include "chancery.selector" $server | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- include "chancery.scrapeTLS" $server }}
{{- end }}
{{- if .Values.agent.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "chancery.metadataWith" (list (list . "agent") (pick $values "labels")) }}
spec:
  selector:
    matchLabels: {{- include "chancery.selector" (list . "agent") | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      {{- include "chancery.scrapeTLS" (list . "agent") }}
      relabelings: [{action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}]
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "chancery.metadataWith" (list $server (pick $values "labels")) }}
{{- $rules := .Files.Get "files/alerts.yaml" }}
{{- if contains "://" $values.docsUrl }}
spec: {{- $rules | replace "runbook_url: docs" (print "runbook_url: " (trimSuffix "/" $values.docsUrl)) | nindent 2 }}
{{- else }}
spec: {{- regexReplaceAll " *runbook_url: .*\n" $rules "" | nindent 2 }}
{{- end }}
{{- end }}
{{- if $values.grafanaDashboard }}
---
apiVersion: v1
kind: ConfigMap
{{ include "chancery.metadataWith" (list (list . "dashboard" "server") (dict "labels" (dict "grafana_dashboard" "1"))) }}
data:
  chancery.json: | {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}

{{- define "chancery.scrapeTLS" }}
{{- $values := (first .).Values }}
{{- if index $values (last .) "config" | default dict | dig "metrics" "tls" nil }}
      scheme: https
      tlsConfig: {{ dig "tlsConfig" (last .) dict $values.monitoring | toJson }}
{{- end }}
{{- end }}
