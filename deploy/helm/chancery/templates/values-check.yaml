{{- /* Helm renders templates in reverse alphabetical order, so this one comes first. */}}
{{- /* --reuse-values hides the defaults of newer values. Only a release's missing marker adds them, because null removes a value too. */}}
{{- range .Files.Get "files/added-values.yaml" | fromYamlArray }}
{{- if not (hasKey $.Values.agent .marker) }}
{{- include "chancery.addMissing" (list $.Values .values) }}
{{- end }}
{{- end }}
{{- $settings := include "chancery.serverSettings" . | fromJson }}
{{- if and .Values.agent.createNamespace (eq (include "chancery.agentNamespace" .) .Release.Namespace) }}
{{- fail "agent.createNamespace needs an agent.namespace that is not the namespace of the release" }}
{{- end }}
{{- if and .Values.agent.authorizedDelegates (not (include "chancery.agentSettings" . | fromJson).admin_socket_path) }}
{{- fail "agent.authorizedDelegates needs agent.adminSocketDir" }}
{{- end }}
{{- if and .Values.agent.adminSocketDir (hasPrefix (printf "%s/" (clean .Values.agent.socketDir)) (printf "%s/" (clean .Values.agent.adminSocketDir))) }}
{{- fail "agent.adminSocketDir must be outside agent.socketDir, which workloads mount" }}
{{- end }}
{{- if .Values.oidc.enabled }}
{{- $_ := required "oidc.issuer is required, for example https://oidc.example.org" (dig "issuance" "jwt_issuer" "" $settings) }}
{{- if not (or $settings.oidc.serving_cert_file $settings.oidc.acme) }}
{{- fail "oidc.enabled needs a certificate: set oidc.tlsSecret or server.config.oidc.acme" }}
{{- end }}
{{- end }}
{{- range $endpoint := list "oidc" "federation" "admin" }}
{{- with get $.Values $endpoint }}
{{- if and .ingress.enabled (not .enabled) }}{{ fail (printf "%s.ingress.enabled needs %s.enabled" $endpoint $endpoint) }}{{ end }}
{{- end }}
{{- end }}
