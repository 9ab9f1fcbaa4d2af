{{- if .Values.istio.enabled }}
{{- $values := .Values.istio }}
{{- $server := list . "server" }}
{{- $name := printf "%s:%s-server:istio" .Release.Namespace (include "chancery.fullname" .) }}
{{- $subject := dict "kind" "ServiceAccount" "name" (include "chancery.serviceAccount" $server) "namespace" .Release.Namespace }}
{{- $metadata := include "chancery.metadataWith" (list $server (dict "name" $name "namespace" "")) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ $metadata }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [istio-ca-root-cert]
    verbs: {{ $values.publish | ternary "[get, list, watch, create, patch]" "[get]" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
{{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $name }}}
subjects: [{{ toJson $subject }}]
{{- $metadata = include "chancery.metadataWith" (list $server (dict "name" (print $name "-service"))) }}
---
# `chancery k8s check` compares the port that proxies call with that of the Service.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ $metadata }}
rules:
  - {apiGroups: [""], resources: [services], resourceNames: [{{ include "chancery.fullname" . }}-istio], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ print $name "-service" | quote }}}
subjects: [{{ toJson $subject }}]
{{- if $values.publish }}
{{- $metadata = include "chancery.metadataWith" (list $server (dict "name" (print $name "-locks") "namespace" ($values.rootNamespace | default $values.namespace))) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ $metadata }}
rules:
  - apiGroups: [security.istio.io]
    resources: [authorizationpolicies]
    resourceNames: [chancery-locks, chancery-locks-waypoints]
    verbs: [get, create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ print $name "-locks" | quote }}}
subjects: [{{ toJson $subject }}]
{{- $metadata = include "chancery.metadataWith" (list $server (dict "name" $name "namespace" $values.namespace)) }}
---
# The leader writes istiod's certificate into it. The servers may not create it themselves, because they could then give it the
# type of a service account's token, and obtain istiod's token.
apiVersion: v1
kind: Secret
{{ include "chancery.metadataWith" (list $server (dict "name" "istiod-tls" "namespace" $values.namespace)) }}
type: Opaque
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ $metadata }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [istiod-tls], verbs: [patch]}
  # It names the root namespace.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [istio], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects: [{{ toJson $subject }}]
{{- end }}
{{- with $values.extraRoots }}
---
apiVersion: v1
kind: ConfigMap
{{ include "chancery.metadata" (list $ "istio-extra-roots" "server") }}
data:
  extra-roots.pem: {{ quote . }}
{{- end }}
{{- end }}
