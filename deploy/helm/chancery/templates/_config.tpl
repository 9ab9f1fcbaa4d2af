{{/*
The configuration is part of the pod template, so each revision of the StatefulSet or DaemonSet has its own. A ConfigMap
would also change for the pods that a rollout has not reached. These templates take (list $ "server") or (list $ "agent").
*/}}
{{- define "chancery.configAnnotation" -}}
{{- $settings := include (printf "chancery.%sSettings" (last .)) (first .) | fromJson -}}
{{ include "chancery.configFile" . }}: | {{- include "chancery.toml" $settings | nindent 2 }}
{{- end }}

{{- define "chancery.configFile" -}}
{{ last . | replace "server" "chancery" }}.toml
{{- end }}

{{/* Many controllers may change a pod's annotations, but its environment is immutable. */}}
{{- define "chancery.configDigest" -}}
{name: CHANCERY{{ if eq (last .) "agent" }}_AGENT{{ end }}_CONFIG_SHA256, value: {{ include "chancery.configAnnotation" . | fromYaml | values | first | sha256sum | quote }}}
{{- end }}

{{- define "chancery.configSource" -}}
{{- $file := include "chancery.configFile" . -}}
downwardAPI: {items: [{path: {{ $file }}, fieldRef: {fieldPath: "metadata.annotations['{{ $file }}']"}}]}
{{- end }}

{{/* The keys of chancery.toml, as JSON. They do not depend on the number of replicas, so scaling restarts no server. */}}
{{- define "chancery.serverSettings" -}}
{{ mergeOverwrite (include "chancery.serverDefaults" . | fromYaml) (include "chancery.production" . | fromYaml) (deepCopy .Values.server.config) | toJson }}
{{- end }}

{{/* The lifetimes of a new cluster, also for one that was created before 0.6.0 and has shorter defaults. */}}
{{- define "chancery.production" -}}
{{- if or .Values.production .Values.backup.existingSecret }}
issuance: {ca_ttl: {{ if and .Values.department.existingSecret (not .Values.department.isolated) }}168h{{ else }}8760h{{ end }}}
agents: {return_within: 720h}
{{- end }}
{{- end }}

{{- define "chancery.serverDefaults" -}}
{{- $members := include "chancery.members" . -}}
{{- $name := include "chancery.fullname" . -}}
{{- $namespaces := list .Release.Namespace (include "chancery.agentNamespace" .) | uniq -}}
{{- $ingress := .Values.admin.ingress -}}
{{- $keys := .Values.server.keys -}}
trust_domain: {{ required "trustDomain is required, for example --set trustDomain=example.org" .Values.trustDomain | quote }}
data_dir: /var/lib/chancery/data
api:
  address: "0.0.0.0:8081"
  advertise: ${POD_NAME}.{{ $members }}:8081
  admin_socket: /run/chancery/api.sock
  {{- with .Values.externalAddress | default (and $ingress.enabled (not (hasPrefix "*" $ingress.host)) (print $ingress.host ":443")) }}
  external_address: {{ quote . }}
  {{- end }}
{{- if .Values.department.existingSecret }}
upstream: {enrolment_file: /run/secrets/enrolment/enrolment.json{{ with .Values.department.prefix }}, department_prefix: {{ quote . }}{{ end }}}
{{- end }}
peer:
  address: "0.0.0.0:8082"
  advertise: ${POD_NAME}.{{ $members }}:8082
metrics: {address: "0.0.0.0:8083"}
health: {address: "0.0.0.0:8083"}
cluster:
  secret_file: /run/secrets/chancery/cluster-secret
  peers:
    {{- range until 3 }}
    - {{ $name }}-server-{{ . }}.{{ $members }}:8082
    {{- end }}
keys:
  backend: {{ $keys.backend }}
  {{- if eq $keys.backend "disk" }}
  disk:
    directory: /var/lib/chancery/keys
    {{- if include "chancery.keysSecret" . }}
    passphrase_file: /run/secrets/chancery/passphrase
    {{- else }}
    allow_unencrypted: true
    {{- end }}
  {{- else }}
  {{- $_ := required "server.keys.existingSecret must name a Secret with the key `pin`" $keys.existingSecret }}
  pkcs11:
    module: {{ required "server.keys.pkcs11.module is required" $keys.pkcs11.module | quote }}
    token_label: {{ quote $keys.pkcs11.tokenLabel }}
    pin_file: /run/secrets/chancery/pin
  {{- end }}
{{- with .Values.backup }}
backup:
  directory: /var/lib/chancery/backups
  keep: {{ .keep | default 14 }}
  # Only servers without data need it, so an upgrade changes nothing.
  require_key: {{ not $.Values.dev }}
  {{- if .existingSecret }}
  key_file: /run/secrets/chancery/backup-key
  {{- end }}
  {{- with .store }}
  store: {{ quote . }}
  {{- end }}
{{- end }}
# An agent's ID names its node, so each node that is replaced leaves one behind.
agents: {prune_expired_for: 24h}
node_attestors:
  k8s_psat:
    clusters:
      - name: {{ quote .Values.clusterName }}
        service_account_allow_list: ["{{ last $namespaces }}:{{ include "chancery.serviceAccount" (list . "agent") }}"]
        allowed_node_label_keys: {{ toJson .Values.nodeAttestation.allowedNodeLabelKeys }}
        allowed_pod_label_keys: {{ toJson .Values.nodeAttestation.allowedPodLabelKeys }}
      {{- range .Values.server.extraClusters }}
      - {{ toJson . }}
      {{- end }}
{{ include "chancery.recoveryConfig" . }}
kubernetes:
  stateful_set: {name: "{{ .Release.Namespace }}/{{ $name }}-server", claim: "{{ .Release.Namespace }}/data-${POD_NAME}"}
  bundle_config_maps:
    {{- range $namespaces }}
    - name: {{ . }}/{{ $name }}-bundle
    {{- end }}
    {{- with include "chancery.record" . }}
    - name: {{ quote . }}
    {{- end }}
    {{- range .Values.server.extraBundleConfigMaps }}
    - {{ omit . "create" | toJson }}
    {{- end }}
  {{- if or .Values.registrar.enabled .Values.server.extraRegistrars }}
  registrars:
    {{- if .Values.registrar.enabled }}
    - name: {{ quote .Values.clusterName }}
      cluster_domain: {{ quote .Values.clusterDomain }}
      {{- with .Values.registrar.className }}
      class_name: {{ quote . }}
      {{- end }}
      owner_label: {{ include "chancery.ownerLabel" . }}
      {{- with .Values.registrar.privilegedIDs }}
      privileged_ids: {{ toJson . }}
      {{- end }}
      {{- with .Values.registrar.allowedClaims }}
      allowed_claims: {{ toJson . }}
      {{- end }}
      {{- with .Values.registrar.allowedSubjectFields }}
      allowed_subject_fields: {{ toJson . }}
      {{- end }}
      {{- with .Values.registrar.allowedIPRanges }}
      allowed_ip_ranges: {{ toJson . }}
      {{- end }}
      watch_classless: {{ .Values.registrar.watchClassless }}
      {{- if .Values.registrar.enforceDepartments }}
      enforce_departments: true
      {{- end }}
      {{- $ignored := .Values.registrar.ignoreNamespaces }}
      {{- range $namespaces }}{{ $ignored = printf "^%s$" . | append $ignored }}{{ end }}
      # The server expands variables, and reads $$ as $.
      ignore_namespaces: {{ toJson $ignored | replace "$" "$$" }}
    {{- end }}
    {{- range .Values.server.extraRegistrars }}
    - {{ toJson . | replace "$" "$$" }}
    {{- end }}
  {{- end }}
{{ include "chancery.istioConfig" . }}
{{- with .Values.oidc }}
{{- if .enabled }}
{{- with .issuer }}
issuance: {jwt_issuer: {{ quote . }}}
{{- end }}
oidc:
  address: "0.0.0.0:8443"
  {{- if .tlsSecret }}
  serving_cert_file: {cert_file_path: /run/secrets/oidc/tls.crt, key_file_path: /run/secrets/oidc/tls.key}
  {{- end }}
{{- end }}
{{- end }}
{{- with .Values.federation }}
{{- if .enabled }}
federation:
  bundle_endpoint:
    address: "0.0.0.0:8444"
    {{- if .tlsSecret }}
    profile: https_web
    serving_cert_file: {cert_file_path: /run/secrets/federation/tls.crt, key_file_path: /run/secrets/federation/tls.key}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The ports in the servers' pods of the endpoints that are enabled, as a YAML map. */}}
{{- define "chancery.endpoints" -}}
{{- $settings := include "chancery.serverSettings" . | fromJson -}}
{{- if .Values.oidc.enabled }}
oidc: {{ include "chancery.port" $settings.oidc.address }}
{{- end }}
{{- if .Values.federation.enabled }}
federation: {{ include "chancery.port" $settings.federation.bundle_endpoint.address }}
{{- end }}
{{- if .Values.istio.enabled }}
istio: {{ include "chancery.port" $settings.istio.address }}
{{- end }}
{{- if .Values.admin.enabled }}
admin: 8081
{{- end }}
{{- end }}

{{/* The addresses that agents call, separated by commas. */}}
{{- define "chancery.servers" -}}
{{ .Values.agent.servers | join "," | default (printf "%s:8081" (include "chancery.members" .)) }}
{{- end }}

{{/* The keys of agent.toml, as JSON. */}}
{{- define "chancery.agentSettings" -}}
{{ mergeOverwrite (include "chancery.agentDefaults" . | fromYaml) (deepCopy .Values.agent.config) | toJson }}
{{- end }}

{{- define "chancery.agentDefaults" -}}
{{- $values := .Values.agent -}}
{{- $isIPv6 := dig "health" "address" "" .Values.server.config | hasPrefix "[" -}}
trust_domain: {{ quote .Values.trustDomain }}
servers: {{ include "chancery.servers" . | splitList "," | toJson }}
trust_bundle_path: /run/bundle/bundle.crt
data_dir: /var/lib/chancery-agent/data
cache: {directory: /var/lib/chancery-agent/cache}
socket_path: /run/sockets/{{ $values.socketName }}
{{- if $values.adminSocketDir }}
admin_socket_path: /run/admin/{{ $values.adminSocketName }}
{{- end }}
{{- with $values.authorizedDelegates }}
authorized_delegates: {{ toJson . }}
{{- end }}
{{- range list "metrics" "health" }}
{{ . }}: {address: "{{ $isIPv6 | ternary "[::]" "0.0.0.0" }}:8083"}
{{- end }}
node_attestor:
  k8s_psat: {cluster: {{ quote .Values.clusterName }}}
workload_attestor:
  k8s:
    source: {{ $values.podSource }}
    enable_namespace_labels: {{ $values.namespaceLabels }}
{{- end }}

{{/* Helm reads all numbers as floats, and the configuration has only integers. */}}
{{- define "chancery.toml" -}}
{{- include "chancery.integers" . }}{{ toToml . }}
{{- end }}

{{- define "chancery.integers" -}}
{{- range $key, $value := . }}
{{- if and (kindIs "map" $) (kindIs "float64" $value) }}{{ $_ := set $ $key (int64 $value) }}
{{- else if or (kindIs "map" $value) (kindIs "slice" $value) }}{{ include "chancery.integers" $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* One line for each setting in server.config that may not do what its author expects. */}}
{{- define "chancery.warnings" -}}
{{- $config := .Values.server.config }}
{{- $replaced := "\nWARNING: server.config.%s replaces the chart's own list. To add to that list, use server.%s." }}
{{- if dig "node_attestors" "k8s_psat" "clusters" nil $config | kindIs "slice" }}
{{- printf $replaced "node_attestors.k8s_psat.clusters" "extraClusters" }}
{{- end }}
{{- if dig "kubernetes" "registrars" nil $config | kindIs "slice" }}
{{- printf $replaced "kubernetes.registrars" "extraRegistrars" }}
{{- end }}
{{- if dig "kubernetes" "bundle_config_maps" nil $config | kindIs "slice" }}
{{- printf $replaced "kubernetes.bundle_config_maps" "extraBundleConfigMaps" }}
{{- end }}
{{- $staleLimit := dig "issuance" "stale_issuance_limit" "10m" $config }}
{{- if and .Values.istio.enabled (lt (include "chancery.seconds" .Values.istio.maxTTL | atoi) (include "chancery.seconds" $staleLimit | mul 2)) }}
WARNING: istio.maxTTL is less than twice server.config.issuance.stale_issuance_limit ({{ $staleLimit }}), so proxies may lack a new root when it signs. Raise the first, or lower the second.
{{- end }}
{{- if and .Values.istio.enabled .Values.istio.extraRoots }}
WARNING: the mesh still trusts the CA in istio.extraRoots. Remove that value when the mesh has moved.
{{- end }}
{{- if and .Values.backup.existingSecret (not .Values.backup.store) }}
WARNING: full backups stay on the servers' volumes. To survive the loss of all volumes, set backup.store.
{{- end }}
{{- if dig "cluster" "peers" nil $config | kindIs "slice" }}
WARNING: server.config.cluster.peers replaces the chart's list of the first three pods.
{{- end }}
{{- if and (dig "oidc" "address" "" $config) (not .Values.oidc.enabled) }}
WARNING: server.config.oidc.address has no Service of this chart. To get one, set oidc.enabled.
{{- end }}
{{- if and (dig "federation" "bundle_endpoint" "address" "" $config) (not .Values.federation.enabled) }}
WARNING: server.config.federation.bundle_endpoint.address has no Service of this chart. To get one, set federation.enabled.
{{- end }}
{{- end }}
