{{- if .Values.agent.enabled }}
{{- $agent := list . "agent" }}
{{- $values := .Values.agent }}
{{- $name := include "chancery.fullname" . }}
{{- $settings := include "chancery.agentSettings" . | fromJson }}
{{- $context := $values.podSecurityContext | default dict }}
{{- $user := dig "runAsUser" (dig "runAsUser" 65532 $context) ($values.securityContext | default dict) | int64 }}
{{- $folders := dict "sockets" (dict "socket" $values.socketName "aliases" $values.socketAliases) }}
{{- if $values.adminSocketDir }}
{{- $_ := set $folders "admin" (dict "socket" $values.adminSocketName) }}
{{- end }}
{{- with $values.trustBundle }}
---
# Separate from the published bundle, so that no upgrade or rollback overwrites that.
apiVersion: v1
kind: ConfigMap
{{ include "chancery.metadata" (list $ "first-bundle" "agent") }}
data: {bundle.crt: {{ toJson . }}}
{{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
{{ include "chancery.metadata" $agent }}
spec:
  updateStrategy: {{ toJson $values.updateStrategy }}
  selector:
    matchLabels: {{- include "chancery.selector" $agent | nindent 6 }}
  template:
    {{- $annotations := set (include "chancery.configAnnotation" $agent | fromYaml) "kubectl.kubernetes.io/default-container" "agent" }}
    {{- include "chancery.podMetadata" (list . $annotations "agent") | nindent 4 }}
    spec:
      {{- include "chancery.pod" $agent | nindent 6 }}
      affinity: {{ include "chancery.affinity" (list . $values.affinity "agent") }}
      # The agent reads the cgroups of the processes that call it.
      hostPID: true
      securityContext: {{ toJson $context }}
      initContainers:
        {{- if $values.prepareSocketDir }}
        {{- range $volume := list "sockets" "admin" }}
        {{- with get $folders $volume }}
        - name: prepare-{{ $volume }}
          {{- include "chancery.image" (list $ "chancery-agent") | nindent 10 }}
          args:
            - prepare-socket-dir
            - -socketPath=/run/{{ $volume }}/{{ .socket }}
            - -owner={{ $user }}
            {{- if eq $volume "sockets" }}
            - -stateDir=/run/state
            {{- end }}
            {{- range .aliases }}
            - -alias={{ . }}
            {{- end }}
          securityContext:
            runAsUser: 0
            runAsNonRoot: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN]}
            seccompProfile: {type: RuntimeDefault}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: {{ $volume }}, mountPath: /run/{{ $volume }}}
            {{- if eq $volume "sockets" }}
            - {name: state, mountPath: /run/state}
            {{- end }}
        {{- end }}
        {{- end }}
        {{- end }}
        {{- range $values.initContainers }}
        - {{ toJson . }}
        {{- end }}
      containers:
        - name: agent
          {{- include "chancery.container" (list . "chancery-agent") | nindent 10 }}
          env:
            # For the kubelet its address, because pods often cannot resolve the names of nodes.
            - name: MY_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: {{ eq $values.podSource "kubelet" | ternary "status.hostIP" "spec.nodeName" }}}}
            - name: SPIFFE_ENDPOINT_SOCKET
              value: unix:///run/sockets/{{ $values.socketName }}
            - {{ include "chancery.configDigest" $agent }}
            {{- range $values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: {{ include "chancery.port" $settings.metrics.address }}}
          # No liveness probe: a restart repairs nothing while the agent responds.
          readinessProbe:
            {{- if regexMatch `^(127\.|\[::1\])` $settings.health.address }}
            # The kubelet cannot reach a loopback address. The agent attests each call of this command.
            exec: {command: [chancery-agent, healthcheck]}
            {{- else }}
            httpGet: {path: {{ $settings.health.ready_path | default "/ready" | quote }}, port: {{ include "chancery.port" $settings.health.address }}}
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 6
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/chancery, readOnly: true}
            - {name: bundle, mountPath: /run/bundle, readOnly: true}
            - {name: token, mountPath: /var/run/secrets/tokens, readOnly: true}
            - {name: state, mountPath: /var/lib/chancery-agent}
            {{- range $volume, $_ := $folders }}
            - {name: {{ $volume }}, mountPath: /run/{{ $volume }}}
            {{- end }}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range $values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        - {name: config, {{ include "chancery.configSource" $agent }}}
        - name: bundle
          {{- if $values.trustBundle }}
          # The last source that has bundle.crt provides the file.
          projected: {sources: [{configMap: {name: {{ $name }}-first-bundle, optional: true}}, {configMap: {name: {{ $name }}-bundle}}]}
          {{- else }}
          # With `items`, the pod starts only when the servers have published the bundle.
          configMap:
            name: {{ $name }}-bundle
            items: [{key: bundle.crt, path: bundle.crt}]
          {{- end }}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {path: spire-agent, audience: spire-server, expirationSeconds: 7200}
        - name: state
          {{- if or $values.prepareSocketDir (eq $user 0) }}
          # It outlasts the pod. An agent with another identity or user gets another folder.
          {{- $identity := list .Release.Namespace $name $settings.trust_domain $settings.node_attestor $user | toJson | sha256sum | trunc 16 }}
          hostPath: {path: /run/chancery-state/{{ $identity }}, type: DirectoryOrCreate}
          {{- else }}
          # Without the init container, only root can write to a folder of the node.
          emptyDir: {medium: Memory}
          {{- end }}
        - name: sockets
          hostPath: {path: {{ quote $values.socketDir }}, type: DirectoryOrCreate}
        {{- with $values.adminSocketDir }}
        - name: admin
          hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}
        {{- end }}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
