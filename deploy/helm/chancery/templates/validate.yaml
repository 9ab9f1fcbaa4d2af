{{- $components := list (and .Values.server.enabled "server") (and .Values.agent.enabled "agent") | compact }}
{{- if and .Values.server.validateConfig $components }}
{{- $of := list . "validate" }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $files := dict }}
{{- range $components }}{{ $files = include "chancery.configAnnotation" (list $ .) | fromYaml | merge $files }}{{ end }}
# A mistake in the configuration fails the upgrade before any server or agent changes.
apiVersion: batch/v1
kind: Job
{{ include "chancery.metadataWith" (list $of (dict "name" (include "chancery.jobName" $of) "annotations" $hook)) }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "chancery.jobLabels" $of | nindent 8 }}
      annotations: {{- merge $files .Values.commonAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "chancery.placement" (list . "server") | nindent 6 }}
      affinity: {{ include "chancery.affinity" (list . dict (first $components)) }}
      securityContext: {{ include "chancery.serverPodSecurityContext" . }}
      restartPolicy: Never
      automountServiceAccountToken: false
      containers:
        {{- if .Values.server.enabled }}
        - name: validate
          {{- include "chancery.container" (list . "chancery") | nindent 10 }}
          {{- /* Argo CD runs this before its first sync too, when the Secrets of extraObjects do not exist yet. */}}
          {{- $arguments := list "k8s" "validate" "-config" "/etc/chancery/chancery.toml" }}
          {{- $variables := deepCopy .Values.server.extraEnv }}
          {{- range $variables }}
          {{- $variable := .name }}
          {{- with (.valueFrom).secretKeyRef | default (.valueFrom).configMapKeyRef }}
          {{- $_ := set . "optional" true }}
          {{- $arguments = concat $arguments (list "-optionalVariable" $variable) }}
          {{- end }}
          {{- end }}
          args: {{ toJson $arguments }}
          env:
            - {name: POD_NAME, value: {{ include "chancery.fullname" . }}-server-0}
            - {{ include "chancery.configDigest" (list . "server") }}
            {{- range $variables }}
            - {{ toJson . }}
            {{- end }}
          resources: {{ toJson .Values.server.resources }}
          volumeMounts: [{name: server, mountPath: /etc/chancery, readOnly: true}]
        {{- end }}
        {{- if .Values.agent.enabled }}
        - name: validate-agent
          {{- include "chancery.image" (list . "chancery-agent") | nindent 10 }}
          securityContext: {{ .Values.server.securityContext | default dict | toJson }}
          args: [validate, -configOnly, -config, /etc/chancery/agent.toml]
          env:
            - {name: MY_NODE_NAME, value: placeholder}
            {{- /* The agents' Secrets and ConfigMaps may be in another namespace. */}}
            {{- range .Values.agent.extraEnv }}
            - {{ .valueFrom | empty | ternary . (dict "name" .name "value" "placeholder") | toJson }}
            {{- end }}
          resources: {{ toJson .Values.agent.resources }}
          volumeMounts: [{name: agent, mountPath: /etc/chancery, readOnly: true}]
        {{- end }}
      volumes:
        {{- range $components }}
        - {name: {{ . }}, {{ include "chancery.configSource" (list $ .) }}}
        {{- end }}
{{- end }}
