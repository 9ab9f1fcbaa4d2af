{{- $hook := dict "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $secrets := dict }}
{{- if and .Values.gitOps (not .Values.server.existingSecret) }}
{{- $_ := set $secrets "create-secret" (printf "%s/%s" .Release.Namespace (include "chancery.clusterSecret" .) | list) }}
{{- end }}
{{- if and (include "chancery.keysSecret" .) (not .Values.server.keys.existingSecret) }}
{{- $arguments := list (printf "%s/%s" .Release.Namespace (include "chancery.keysSecret" .)) "-key" "passphrase" }}
{{- range include "chancery.claims" . | fromJsonArray }}{{ $arguments = concat $arguments (list "-unlessSealed" .) }}{{ end }}
{{- $_ := set $secrets "create-passphrase" $arguments }}
{{- end }}
{{- if and .Values.server.enabled $secrets }}
{{- $of := list . "create-secret" }}
{{- $name := printf "%s-create-secret" (include "chancery.fullname" .) }}
{{- $hook = merge (dict "helm.sh/hook" "pre-install,pre-upgrade") $hook }}
{{- $first := include "chancery.metadataWith" (list $of (dict "annotations" (merge (dict "helm.sh/hook-weight" "-1") $hook))) }}
---
apiVersion: v1
kind: ServiceAccount
{{ $first }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ $first }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ include "chancery.claims" . }}, verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ $first }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
# The Secrets are created in the cluster, so that the rendered chart contains nothing random, and nothing deletes them.
apiVersion: batch/v1
kind: Job
{{ include "chancery.metadataWith" (list $of (dict "name" (include "chancery.jobName" $of) "annotations" $hook)) }}
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "chancery.jobLabels" $of | nindent 8 }}
      annotations: {{ toJson .Values.commonAnnotations }}
    spec:
      {{- include "chancery.jobPod" . | nindent 6 }}
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      containers:
        {{- range $container, $arguments := $secrets }}
        - name: {{ $container }}
          {{- include "chancery.container" (list $ "chancery") | nindent 10 }}
          args: {{ concat (list "k8s" "create-secret") $arguments | toJson }}
          resources: {{ toJson $.Values.server.resources }}
        {{- end }}
{{- end }}
