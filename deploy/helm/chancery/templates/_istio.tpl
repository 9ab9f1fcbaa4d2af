{{/* The DNS name by which proxies call and verify the servers. */}}
{{- define "chancery.istioHost" -}}
{{ include "chancery.fullname" . }}-istio.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The table `istio` of chancery.toml. */}}
{{- define "chancery.istioConfig" -}}
{{- if .Values.istio.enabled }}
{{- $values := .Values.istio }}
{{- $host := include "chancery.istioHost" . }}
istio:
  address: "0.0.0.0:15012"
  dns_names: [{{ quote $host }}]
  max_ttl: {{ quote $values.maxTTL }}
  {{- if $values.extraRoots }}
  extra_roots_file: /run/istio/extra-roots.pem
  {{- end }}
  clusters:
    - registrar: {{ quote .Values.clusterName }}
      cluster_id: {{ quote $values.clusterID }}
      node_proxies: {{ toJson $values.nodeProxies }}
      istiod_namespace: {{ quote $values.namespace }}
      istiod_dns_names:
        - istiod.{{ $values.namespace }}.svc
        {{- range $values.revisions }}
        - istiod-{{ . }}.{{ $values.namespace }}.svc
        {{- end }}
      {{- with $values.rootNamespace }}
      root_namespace: {{ quote . }}
      {{- end }}
      {{- with $values.namespaceSelector }}
      namespace_selector: {{ quote . }}
      {{- end }}
      publish: {{ $values.publish }}
{{- end }}
{{- end }}

{{/* The specs of the ClusterSPIFFEIDs for the mesh's pods, as a YAML map by name. */}}
{{- define "chancery.istioRules" -}}
{{- if and .Values.istio.enabled .Values.istio.createRules }}
{{- /* Istio gives this label to sidecars, gateways and waypoints. */}}
{{- $hasProxy := dict "key" "service.istio.io/canonical-name" "operator" "Exists" }}
{{- $rules := dict "istio-proxies" (dict "podSelector" (dict "matchExpressions" (list $hasProxy))) }}
{{- if .Values.istio.nodeProxies }}
{{- $ambient := dict "matchLabels" (dict "istio.io/dataplane-mode" "ambient") }}
{{- $hasNotLeft := dict "key" "istio.io/dataplane-mode" "operator" "NotIn" "values" (list "none") }}
{{- $_ := set $rules "istio-ambient-pods" (dict "podSelector" $ambient) }}
{{- $_ := set $rules "istio-ambient-namespaces" (dict "namespaceSelector" (deepCopy $ambient) "podSelector" (dict "matchExpressions" (list $hasNotLeft))) }}
{{- end }}
{{- range $rules }}
{{- $_ := set . "spiffeIDTemplate" "spiffe://{{ .TrustDomain }}/ns/{{ .PodMeta.Namespace }}/sa/{{ .PodSpec.ServiceAccountName }}" }}
{{- if and $.Values.department.prefix (not $.Values.department.isolated) }}
{{- $own := dict "namespaceSelector" (dict "matchLabels" (dict "kubernetes.io/metadata.name" (base $.Values.department.prefix))) }}
{{- $_ := merge . $own }}
{{- end }}
{{- end }}
{{- toYaml $rules }}
{{- end }}
{{- end }}

{{- define "chancery.checkIstio" -}}
{{- if .Values.istio.enabled }}
{{- if not .Values.registrar.enabled }}
{{- fail "istio.enabled needs registrar.enabled, because the registrar's entries decide which pods get a certificate" }}
{{- end }}
{{- with .Values.department }}
{{- if and .prefix (not .isolated) (not (regexMatch "^/ns/[^/]+$" .prefix)) }}
{{- fail (printf "istio.enabled needs an isolated department, or one with the prefix /ns/NAME: Istio's IDs begin with /ns/, but this department issues only IDs below %s" .prefix) }}
{{- end }}
{{- end }}
{{- with .Values.istio.extraRoots }}
{{- if or (not (contains "-----BEGIN CERTIFICATE-----" .)) (contains "PRIVATE KEY" .) }}
{{- fail "istio.extraRoots must be certificates in PEM, without a key; pass it with --set-file istio.extraRoots=FILE" }}
{{- end }}
{{- end }}
{{- else if .Release.IsUpgrade }}
{{- $service := printf "%s-istio" (include "chancery.fullname" .) }}
{{- if lookup "v1" "Service" .Release.Namespace $service }}
{{- $host := include "chancery.istioHost" . }}
{{- range $pod := (lookup "v1" "Pod" "" "").items }}
{{- if not (or .metadata.deletionTimestamp (has .status.phase (list "Succeeded" "Failed"))) }}
{{- range concat .spec.containers (.spec.initContainers | default list) }}
{{- range .env }}
{{- if and (has .name (list "CA_ADDR" "CA_ADDRESS")) (hasPrefix $host (.value | default "" | trimPrefix "https://")) }}
{{- fail (printf "istio.enabled=false would stop the mesh when its certificates expire: the pod %s/%s still uses this CA. Move the mesh back as docs/guides/kubernetes/istio.md says. To turn it off anyway, first run `kubectl -n %s delete service %s`" $pod.metadata.namespace $pod.metadata.name $.Release.Namespace $service) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The seconds of a duration such as 1h30m; 0 if it is invalid. */}}
{{- define "chancery.seconds" -}}
{{- $start := toDate "2006" "2000" }}
{{- sub (dateModify (toString .) $start | unixEpoch | atoi) (unixEpoch $start | atoi) }}
{{- end }}
