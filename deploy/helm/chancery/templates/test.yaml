{{- $test := list . "test" }}
{{- $name := include "chancery.fullname" . }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $pod := dict "annotations" $hook "labels" (include "chancery.jobLabels" $test | fromYaml) }}
# A server answers, and the published trust bundle verifies it.
apiVersion: v1
kind: Pod
{{ include "chancery.metadataWith" (list (list . "test-servers" "test") $pod) }}
spec:
  {{- include "chancery.jobPod" . | nindent 2 }}
  restartPolicy: Never
  automountServiceAccountToken: false
  containers:
    - name: test
      {{- include "chancery.container" (list . "chancery") | nindent 6 }}
      args: [bundle, show, -server, {{ include "chancery.servers" . | quote }}, -serverTrustDomain, {{ quote .Values.trustDomain }}, -trustBundle, /run/bundle/bundle.crt]
      resources: {{ toJson .Values.agent.resources }}
      volumeMounts: [{name: bundle, mountPath: /run/bundle, readOnly: true}]
  volumes:
    - name: bundle
      configMap: {name: {{ $name }}-bundle, items: [{key: bundle.crt, path: bundle.crt}]}
{{- if and .Values.agent.enabled .Values.registrar.enabled }}
{{- $namespace := include "chancery.agentNamespace" . }}
{{- /* Remote servers may serve several Kubernetes clusters, which must not share the node alias. */}}
{{- $cluster := .Values.server.enabled | ternary "" (print "/" .Values.clusterName) }}
{{- $id := printf "spiffe://%s%s/chancery-test%s" .Values.trustDomain .Values.department.prefix $cluster }}
{{- $nodes := dict "spiffeID" (print $id "/nodes") "parentID" (printf "spiffe://%s/spire/server" .Values.trustDomain) "selectors" (list (print "k8s_psat:cluster:" .Values.clusterName)) }}
{{- $workload := dict "spiffeID" $id "parentID" $nodes.spiffeID "selectors" (list (print "k8s:ns:" $namespace) (printf "k8s:pod-name:%s-test-workload" $name)) }}
{{- range $suffix, $spec := dict "nodes" $nodes "workload" $workload }}
---
apiVersion: spire.spiffe.io/v1alpha1
kind: ClusterStaticEntry
{{- $annotations := merge (dict "helm.sh/hook-weight" "-1") $hook }}
{{ include "chancery.metadataWith" (list $test (dict "name" (printf "%s-%s-test-%s" $.Release.Namespace $name $suffix) "namespace" "" "annotations" $annotations)) }}
spec: {{ include "chancery.withClass" (list $ $spec) }}
{{- end }}
---
# The registrar creates these entries, and an agent attests the pod and returns its SVID.
apiVersion: v1
kind: Pod
{{ include "chancery.metadataWith" (list (list . "test-workload" "test") (merge (dict "namespace" $namespace) $pod)) }}
spec:
  {{- include "chancery.pod" (list . "agent") | nindent 2 }}
  affinity: {{ include "chancery.affinity" (list . .Values.agent.affinity "agent") }}
  restartPolicy: Never
  automountServiceAccountToken: false
  containers:
    - name: test
      {{- include "chancery.container" (list . "chancery-agent") | nindent 6 }}
      args: [exec, -socketPath, /run/sockets/{{ .Values.agent.socketName }}, -write, /run/svid/files, -once, -timeout, 1m]
      resources: {{ toJson .Values.agent.resources }}
      volumeMounts:
        - {name: sockets, mountPath: /run/sockets, readOnly: true}
        - {name: svid, mountPath: /run/svid}
  volumes:
    - name: sockets
      {{- if .Values.csiDriver.enabled }}
      csi: {driver: {{ quote .Values.csiDriver.name }}, readOnly: true}
      {{- else }}
      hostPath: {path: {{ quote .Values.agent.socketDir }}, type: Directory}
      {{- end }}
    - name: svid
      emptyDir: {medium: Memory, sizeLimit: 1Mi}
{{- end }}
