{{- $hook := dict "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- if and .Values.server.enabled .Values.gitOps (not .Values.server.existingSecret) }}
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ $first }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
# The cluster secret is created in the cluster, so that the rendered chart contains nothing random.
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
        - name: create-secret
          {{- include "chancery.container" (list . "chancery") | nindent 10 }}
          args: [k8s, create-secret, "{{ .Release.Namespace }}/{{ include "chancery.clusterSecret" . }}"]
          resources: {{ toJson .Values.server.resources }}
{{- end }}
