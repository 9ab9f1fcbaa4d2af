{{- $server := list . "server" }}
{{- $agent := list . "agent" }}
{{- if .Values.server.enabled }}
apiVersion: v1
kind: Service
{{ include "chancery.metadata" (list . "members" "server") }}
spec:
  clusterIP: None
  # Servers must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "chancery.selector" $server | nindent 4 }}
  ports:
    - {name: agents, port: 8081}
    - {name: peers, port: 8082}
---
apiVersion: v1
kind: Service
{{ include "chancery.metadataWith" (list $server (pick .Values.server.service "annotations")) }}
{{ include "chancery.serviceSpec" (list . .Values.server.service (dict "name" "agents" "port" 8081 "targetPort" 8081)) }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "chancery.metadata" $server }}
spec:
  podSelector:
    matchLabels: {{- include "chancery.selector" $server | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8081}]
      from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ include "chancery.agentNamespace" . | quote }}}
          podSelector:
            matchLabels: {{- include "chancery.selector" $agent | nindent 14 }}
        - podSelector:
            matchLabels: {{- include "chancery.selector" (list . "test") | nindent 14 }}
        {{- /* A server counts another one as stopped only if both of its ports refuse connections. */}}
        - podSelector:
            matchLabels: {{- include "chancery.selector" $server | nindent 14 }}
    - ports: [{port: 8082}]
      from:
        - podSelector:
            matchLabels: {{- include "chancery.selector" $server | nindent 14 }}
    {{- with .Values.networkPolicy.metricsFrom }}
    - ports: [{port: 8083}]
      from: {{ toJson . }}
    {{- end }}
    {{- range $endpoint, $port := include "chancery.endpoints" . | fromYaml }}
    - ports: [{port: {{ $port }}}]
      {{- with (get $.Values $endpoint).from }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
    {{- range .Values.networkPolicy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
    {{- /* Outside clients may connect, unless other values say which of them may. */}}
    {{- if and .Values.externalAddress (ne .Values.server.service.type "ClusterIP") (not .Values.networkPolicy.extraIngress) (not .Values.admin.enabled) }}
    - ports: [{port: 8081}]
    {{- end }}
{{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "chancery.metadata" $agent }}
spec:
  podSelector:
    matchLabels: {{- include "chancery.selector" $agent | nindent 6 }}
  policyTypes: [Ingress]
  {{- with .Values.networkPolicy.metricsFrom }}
  ingress:
    - ports: [{port: metrics}]
      from: {{ toJson . }}
  {{- end }}
{{- end }}
