{{- $name := include "chancery.fullname" . }}
{{- $prefix := printf "%s:%s" .Release.Namespace $name }}
{{- range $component := .Values.csiDriver.enabled | ternary (list "csi-driver") list | concat (list "server" "agent") }}
{{- $of := list $ $component }}
{{- $account := (include "chancery.values" $of | fromJson).serviceAccount }}
{{- $subject := dict "kind" "ServiceAccount" "name" (include "chancery.serviceAccount" $of) "namespace" (include "chancery.namespace" $of) }}
{{- if $account.create }}
---
apiVersion: v1
kind: ServiceAccount
{{ include "chancery.metadataWith" (list $of (pick $account "name" "annotations")) }}
{{- end }}
{{- if ne $component "csi-driver" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
{{ include "chancery.metadataWith" (list $of (dict "name" (print $prefix "-" $component) "namespace" "")) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "{{ $prefix }}-{{ $component }}"}
subjects: [{{ toJson $subject }}]
{{- end }}
{{- if and $.Values.openshift (ne $component "server") }}
---
# Allows host paths and the host's processes.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "chancery.metadata" (list $ (print $component "-scc") $component) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:openshift:scc:privileged"}
subjects: [{{ toJson $subject }}]
{{- end }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ include "chancery.metadataWith" (list (list . "server") (dict "name" (print $prefix "-server") "namespace" "")) }}
rules:
  # Node attestation.
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
  - {apiGroups: [""], resources: [pods, nodes], verbs: [get]}
  {{- if .Values.registrar.enabled }}
  # The registrar.
  - {apiGroups: [""], resources: [pods, nodes, namespaces], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - apiGroups: [spire.spiffe.io]
    resources: [clusterspiffeids, clusterstaticentries, clusterfederatedtrustdomains]
    verbs: [list, watch]
  - apiGroups: [spire.spiffe.io]
    resources: [clusterspiffeids/status, clusterstaticentries/status, clusterfederatedtrustdomains/status]
    verbs: [patch]
  - {apiGroups: [""], resources: [events], verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ include "chancery.metadataWith" (list (list . "agent") (dict "name" (print $prefix "-agent") "namespace" "")) }}
rules:
  {{- if eq .Values.agent.podSource "kubelet" }}
  # Not nodes/proxy, which also allows running commands in every container.
  - {apiGroups: [""], resources: [nodes/pods], verbs: [get]}
  {{- else }}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  {{- end }}
  {{- if .Values.agent.namespaceLabels }}
  - {apiGroups: [""], resources: [namespaces], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "chancery.metadata" (list . "server") }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-bundle], verbs: [patch]}
  {{- if .Values.server.enabled }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}-server], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ include "chancery.claims" . }}, verbs: [patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "chancery.metadata" (list . "server") }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-server}
subjects: [{kind: ServiceAccount, name: {{ include "chancery.serviceAccount" (list . "server") | quote }}, namespace: {{ quote .Release.Namespace }}}]
{{- if and (not .Values.server.enabled) .Values.server.serviceAccount.create }}
{{- $account := dict "kubernetes.io/service-account.name" (include "chancery.serviceAccount" (list . "server")) }}
---
# Kubernetes adds the token for the kubeconfig of the remote servers.
apiVersion: v1
kind: Secret
{{ include "chancery.metadataWith" (list (list . "server-token" "server") (dict "annotations" $account)) }}
type: kubernetes.io/service-account-token
{{- end }}
