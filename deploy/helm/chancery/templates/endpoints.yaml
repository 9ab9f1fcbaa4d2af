{{- $settings := include "chancery.serverSettings" . | fromJson }}
{{- range $endpoint, $port := include "chancery.endpoints" . | fromYaml }}
{{- $values := get $.Values $endpoint }}
{{- $of := list $ $endpoint "server" }}
---
apiVersion: v1
kind: Service
{{ include "chancery.metadataWith" (list $of (pick $values.service "annotations")) }}
{{ include "chancery.serviceSpec" (list $ $values.service (dict "name" $endpoint "targetPort" $port)) }}
{{- with $values.ingress }}
{{- if .enabled }}
{{- $host := .host }}
{{- if eq $endpoint "oidc" }}{{ $host = $host | default (urlParse $settings.issuance.jwt_issuer).hostname }}{{ end }}
{{- $_ := required (printf "%s.ingress.host is required" $endpoint) $host }}
{{- /* Without a certificate from a Secret, clients must reach the server's own TLS. */}}
{{- $annotations := dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" }}
{{- if not $values.tlsSecret }}{{ $_ := set $annotations "nginx.ingress.kubernetes.io/ssl-passthrough" "true" }}{{ end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
{{ include "chancery.metadataWith" (list $of (dict "annotations" (merge (dict) .annotations $annotations))) }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $host }}]
      {{- with $values.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ include "chancery.fullname" $ }}-{{ $endpoint }}, port: {name: {{ $endpoint }}}}
{{- end }}
{{- end }}
{{- end }}
