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
{{- range $key, $folder := pick .Values.agent "socketDir" "adminSocketDir" }}
{{- if and $folder (regexMatch "^(/|(/var)?/run(/chancery-state(/.*)?)?)$" (clean $folder)) }}
{{- fail (printf "agent.%s must not overlap /run/chancery-state, which has the agent's keys; use a folder of its own" $key) }}
{{- end }}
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
{{- if and .Values.backup.store (not .Values.backup.existingSecret) }}
{{- fail "backup.store needs backup.existingSecret, because everything there is encrypted" }}
{{- end }}
{{- $department := .Values.department }}
{{- if and $department.existingSecret (not $department.prefix) (not $department.isolated) }}
{{- fail "department.existingSecret needs department.prefix, such as /shop, or department.isolated=true; see `chancery department show` at the parent" }}
{{- end }}
{{- include "chancery.checkIstio" . }}
{{- if .Values.server.enabled }}
{{- if or .Values.agent.servers .Values.agent.trustBundle }}
{{- fail "agent.servers and agent.trustBundle are for servers that run elsewhere; set server.enabled=false, or remove them" }}
{{- end }}
{{- if and (or $department.prefix $department.isolated) (not $department.existingSecret) (not $settings.upstream) }}
{{- fail "department.existingSecret is required for a department; without the enrolment, the servers would create a root CA of their own" }}
{{- end }}
{{- else }}
{{- if not .Values.agent.servers }}
{{- fail "server.enabled=false needs agent.servers, for example --set 'agent.servers={chancery.example.org:8081}'" }}
{{- end }}
{{- if eq .Values.clusterName "default" }}
{{- fail "server.enabled=false needs a clusterName other than `default`, because the servers distinguish Kubernetes clusters by that name" }}
{{- end }}
{{- with .Values.agent.trustBundle }}
{{- if or (not (contains "-----BEGIN CERTIFICATE-----" .)) (contains "PRIVATE KEY" .) }}
{{- fail "agent.trustBundle must be the output of `chancery bundle show`; pass it with --set-file agent.trustBundle=FILE" }}
{{- end }}
{{- end }}
{{- range list "oidc.enabled" "federation.enabled" "admin.enabled" "istio.enabled" "backup.schedule" "backup.existingSecret" "recovery.clusterID" "department.existingSecret" }}
{{- if get (splitList "." . | first | get $.Values | default dict) (splitList "." . | last) }}
{{- fail (printf "%s needs server.enabled=true; configure it where the servers run" .) }}
{{- end }}
{{- end }}
{{- end }}
