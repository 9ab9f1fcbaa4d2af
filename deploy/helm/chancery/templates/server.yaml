{{- if .Values.server.enabled }}
{{- $server := list . "server" }}
{{- $values := .Values.server }}
{{- $name := printf "%s-server" (include "chancery.fullname" .) }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $running := dig "spec" "replicas" 0 $set }}
{{- if le (mul 2 $values.replicas) (int64 $running) }}
{{- fail "server.replicas: the remaining servers would be no majority; scale down by two at a time" }}
{{- end }}
{{- /* Only a real installation can tell. After `helm template`, servers without data stand by for the same reasons. */}}
{{- if and .Release.IsInstall (not $set) (lookup "v1" "Namespace" "" "kube-system") }}
{{- $hasVolume := false }}
{{- range include "chancery.claims" . | fromJsonArray }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace . }}{{ $hasVolume = true }}{{ end }}
{{- end }}
{{- with and (not $hasVolume) (not (.Values.recovery).clusterID) (include "chancery.record" .) }}
{{- $record := . }}
{{- with lookup "v1" "ConfigMap" (dir .) (base .) | dig "metadata" "annotations" "chancery/cluster-id" "" }}
{{- fail (printf "this release had the cluster %s, whose volumes are gone, and workloads may still trust its roots. To restore it, install with recovery.clusterID=%s and follow docs/runbooks/recovery-on-kubernetes.md. To start anew with new roots, first run `kubectl -n %s delete configmap %s`" . . (dir $record) (base $record)) }}
{{- end }}
{{- end }}
{{- if not (or $hasVolume .Values.dev .Values.backup.existingSecret) }}
{{- fail "a new cluster needs backup.existingSecret, so that it can be restored; see docs/guides/kubernetes.md. For a test, set dev=true" }}
{{- end }}
{{- end }}
{{- with dig "spec" "template" "metadata" "annotations" "chancery.toml" "" $set | regexFind `(?m)^trust_domain = .*` }}
{{- if ne (trimPrefix "trust_domain = " . | trimAll `"'`) (include "chancery.serverSettings" $ | fromJson).trust_domain }}
{{- fail (printf "trustDomain cannot be changed: the servers have %s. For another trust domain, install another release" .) }}
{{- end }}
{{- end }}
{{- $departmentOf := .Values.department.existingSecret | empty | ternary "" .Values.trustDomain }}
{{- range dig "spec" "volumeClaimTemplates" list $set }}
{{- if ne $departmentOf (dig "metadata" "annotations" "chancery/department-trust-domain" "" .) }}
{{- fail (printf "this upgrade adds or removes department.existingSecret, or changes a department's trustDomain, so workloads would lose their trust in each other. If that is intended, first run `kubectl -n %s delete statefulset %s --cascade=orphan`" $.Release.Namespace $name) }}
{{- end }}
{{- end }}
{{- /* A rollout ignores the disruption budget, and restarts the highest pod even if the others wait for a CA. */}}
{{- if and .Values.department.existingSecret (not (.Values.recovery).clusterID) }}
{{- $ready := 0 }}
{{- range until (int $values.replicas) }}
{{- range lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = add1 $ready }}{{ end }}
{{- end }}
{{- end }}
{{- $needed := eq (toString ($values.updateStrategy).type) "OnDelete" | ternary 1 2 }}
{{- if and (dig "status" "readyReplicas" 0 $set) (lt $ready $needed) }}
{{- fail "this upgrade could stop the last server that can sign. Wait until the other servers are ready; `chancery status` says what they lack. To restart the pods yourself, keep server.replicas and set server.updateStrategy.type=OnDelete" }}
{{- end }}
{{- end }}
{{- $certificates := dict }}
{{- range $endpoint := list "oidc" "federation" }}
{{- with get $.Values $endpoint }}{{ if and .enabled .tlsSecret }}{{ $_ := set $certificates $endpoint .tlsSecret }}{{ end }}{{ end }}
{{- end }}
{{- $annotations := include "chancery.configAnnotation" $server | fromYaml }}
{{- $extraRoots := and .Values.istio.enabled .Values.istio.extraRoots }}
{{- /* The servers read that file only when they start. */}}
{{- with $extraRoots }}{{ $_ := set $annotations "chancery/istio-extra-roots-sha256" (sha256sum .) }}{{ end }}
{{- if not (or $values.existingSecret .Values.gitOps) }}
apiVersion: v1
kind: Secret
{{ include "chancery.metadata" $server }}
data:
  cluster-secret: {{ dig "data" "cluster-secret" (randAlphaNum 43 | b64enc) (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "chancery.metadata" $server }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "chancery.selector" $server | nindent 6 }}
---
{{- include "chancery.warnings" . | replace "\n" "\n# " }}
apiVersion: apps/v1
kind: StatefulSet
{{ include "chancery.metadata" $server }}
spec:
  replicas: {{ $values.replicas }}
  serviceName: {{ include "chancery.fullname" . }}-members
  # No server is ready before a majority runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {{ toJson $values.updateStrategy }}
  selector:
    matchLabels: {{- include "chancery.selector" $server | nindent 6 }}
  template:
    {{- include "chancery.podMetadata" (list . $annotations "server") | nindent 4 }}
    spec:
      {{- include "chancery.pod" $server | nindent 6 }}
      securityContext: {{ include "chancery.serverPodSecurityContext" . }}
      {{- with $values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ merge (deepCopy .) (.labelSelector | empty | ternary (dict "labelSelector" (dict "matchLabels" (include "chancery.selector" $server | fromYaml))) dict) | toJson }}
        {{- end }}
      {{- end }}
      {{- $affinity := $values.affinity | default (include "chancery.spreadServers" $server | fromYaml) }}
      affinity: {{ include "chancery.affinity" (list . $affinity "server") }}
      initContainers: {{ toJson $values.initContainers }}
      containers:
        - name: server
          {{- include "chancery.container" (list . "chancery") | nindent 10 }}
          args: [server, run, -expandEnv, -config, /etc/chancery/chancery.toml]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {{ include "chancery.configDigest" $server }}
            - {name: TMPDIR, value: /run/chancery-tmp}
            {{- with .Values.backup.existingSecret }}
            {{- range $variable := list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
            - {name: {{ $variable }}, valueFrom: {secretKeyRef: {name: {{ quote $.Values.backup.existingSecret }}, key: {{ $variable }}, optional: true}}}
            {{- end }}
            {{- end }}
            {{- with $values.keys.pkcs11.p11KitSocket }}
            - name: P11_KIT_SERVER_ADDRESS
              value: {{ printf "unix:path=%s" . | quote }}
            {{- end }}
            {{- range $values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: agents, containerPort: 8081}
            - {name: peers, containerPort: 8082}
            - {name: http, containerPort: 8083}
            {{- range $endpoint, $port := omit (include "chancery.endpoints" . | fromYaml) "admin" }}
            - {name: {{ $endpoint }}, containerPort: {{ $port }}}
            {{- end }}
          # A rollout continues when the new pod accepts writes. A restart would not bring a
          # quorum back, nor the certificate of an offline CA, so the pod may wait for a year.
          startupProbe:
            httpGet: {path: "/ready?for=write", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 15768000
          # Afterwards it is ready while it issues SVIDs, which it also does without a quorum.
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /live, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/chancery}
            - {name: config, mountPath: /etc/chancery, readOnly: true}
            - {name: secrets, mountPath: /run/secrets/chancery, readOnly: true}
            - {name: admin-socket, mountPath: /run/chancery}
            - {name: chancery-tmp, mountPath: /run/chancery-tmp}
            {{- if .Values.department.existingSecret }}
            # A folder, because a subPath would not receive the next enrolment.
            - {name: department-enrolment, mountPath: /run/secrets/enrolment, readOnly: true}
            {{- end }}
            {{- range $endpoint, $_ := $certificates }}
            - {name: {{ $endpoint }}-certificate, mountPath: /run/secrets/{{ $endpoint }}, readOnly: true}
            {{- end }}
            {{- if $extraRoots }}
            - {name: istio-extra-roots, mountPath: /run/istio, readOnly: true}
            {{- end }}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range $values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        - {name: config, {{ include "chancery.configSource" $server }}}
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              {{- range list (include "chancery.clusterSecret" .) (include "chancery.keysSecret" .) | compact | uniq }}
              - secret: {name: {{ quote . }}}
              {{- end }}
              {{- with .Values.backup.existingSecret }}
              - secret: {name: {{ quote . }}, items: [{key: backup-key, path: backup-key}]}
              {{- end }}
              {{- with and .Values.recovery.clusterID .Values.recovery.existingSecret }}
              - secret: {name: {{ quote . }}, items: [{key: recovery-key, path: recovery-key}]}
              {{- end }}
              {{- with and .Values.recovery.clusterID .Values.recovery.newKeySecret }}
              - secret: {name: {{ quote . }}, items: [{key: recovery-key, path: new-recovery-key}]}
              {{- end }}
        - {name: chancery-tmp, emptyDir: {}}
        - name: admin-socket
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        {{- with .Values.department.existingSecret }}
        - name: department-enrolment
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- range $endpoint, $secret := $certificates }}
        - name: {{ $endpoint }}-certificate
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
        {{- if $extraRoots }}
        - {name: istio-extra-roots, configMap: {name: {{ include "chancery.fullname" . }}-istio-extra-roots}}
        {{- end }}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with $departmentOf }}
        # Kubernetes refuses changes here, so `kubectl apply` and Argo CD cannot detach the department either.
        annotations: {chancery/department-trust-domain: {{ quote . }}}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $values.storage.size }}}
{{- end }}
