{{/* Takes (list $ PROGRAM). */}}
{{- define "chancery.image" -}}
{{- $image := (first .).Values.image -}}
{{- $tag := $image.tag | default (first .).Chart.AppVersion | replace "+" "-" -}}
{{- $digest := eq (last .) "chancery" | ternary $image.digests.server $image.digests.agent -}}
image: {{ list (printf "%s/%s:%s" $image.registry (last .) $tag) $digest | compact | join "@" | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* Takes (list $ PROGRAM). */}}
{{- define "chancery.container" -}}
{{ include "chancery.image" . }}
securityContext: {{ (get (first .).Values (eq (last .) "chancery" | ternary "server" "agent")).securityContext | default dict | toJson }}
{{- end }}

{{/* Takes (list $ ANNOTATIONS COMPONENT). */}}
{{- define "chancery.podMetadata" -}}
{{- $values := include "chancery.values" . | fromJson -}}
{{- /* A proxy would wait for a certificate from the server in its own pod. */ -}}
{{- $outsideMesh := and (first .).Values.istio.enabled (eq (last .) "server") | ternary (dict "sidecar.istio.io/inject" "false" "istio.io/dataplane-mode" "none") dict -}}
metadata:
  labels: {{- merge (include "chancery.labels" . | fromYaml) $outsideMesh $values.podLabels | toYaml | nindent 4 }}
  annotations: {{- merge (index . 1) $values.podAnnotations (first .).Values.commonAnnotations | toYaml | nindent 4 }}
{{- end }}

{{- define "chancery.pod" -}}
serviceAccountName: {{ include "chancery.serviceAccount" . | quote }}
{{ include "chancery.placement" . }}
{{- end }}

{{- define "chancery.placement" -}}
{{- $values := include "chancery.values" . | fromJson -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson (first .).Values.image.pullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
priorityClassName: {{ quote $values.priorityClassName }}
{{- end }}

{{/* Takes (list $ AFFINITY COMPONENT), and limits that affinity to the nodes that can run the component's image. */}}
{{- define "chancery.affinity" -}}
{{- $affinity := index . 1 | default dict | deepCopy -}}
{{- $nodes := $affinity.nodeAffinity | default dict -}}
{{- $rules := list (dict "key" "kubernetes.io/os" "operator" "In" "values" (list "linux")) -}}
{{- $architectures := get (first .).Values.image.architectures (last .) -}}
{{- $rule := dict "key" "kubernetes.io/arch" "operator" "In" "values" ($architectures | default (list "amd64")) -}}
{{- if $architectures -}}
{{- $rules = append $rules $rule -}}
{{- else if and (eq (last .) "server") (not $nodes) -}}
{{- $_ := set $nodes "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "preference" (dict "matchExpressions" (list $rule)))) -}}
{{- end -}}
{{- /* A node needs to match only one term, so each term gets the rules. */ -}}
{{- $terms := ($nodes.requiredDuringSchedulingIgnoredDuringExecution).nodeSelectorTerms | default (list dict) -}}
{{- range $terms -}}
{{- $_ := set . "matchExpressions" (concat (.matchExpressions | default list) $rules) -}}
{{- end -}}
{{- $_ := set $nodes "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms) -}}
{{ set $affinity "nodeAffinity" $nodes | toJson }}
{{- end }}

{{- define "chancery.spreadServers" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    {{- range $key, $weight := dict "kubernetes.io/hostname" 100 "topology.kubernetes.io/zone" 50 }}
    - weight: {{ $weight }}
      podAffinityTerm:
        topologyKey: {{ $key }}
        labelSelector:
          matchLabels: {{- include "chancery.selector" $ | nindent 12 }}
    {{- end }}
{{- end }}

{{/* OpenShift chooses the user and the groups. */}}
{{- define "chancery.serverPodSecurityContext" -}}
{{- $context := .Values.server.podSecurityContext | default dict -}}
{{ .Values.openshift | ternary (omit $context "runAsUser" "runAsGroup" "fsGroup") $context | toJson }}
{{- end }}

{{/* For pods that run one command of the server's image. */}}
{{- define "chancery.jobPod" -}}
{{ include "chancery.placement" (list . "server") }}
affinity: {{ include "chancery.affinity" (list . dict "server") }}
securityContext: {{ include "chancery.serverPodSecurityContext" . }}
{{- end }}

{{/* The labels of such a pod. It would never finish with Istio's sidecar. */}}
{{- define "chancery.jobLabels" -}}
{{ merge (include "chancery.labels" . | fromYaml) (dict "sidecar.istio.io/inject" "false") | toYaml }}
{{- end }}

{{/* `kubectl apply` cannot change a Job, so other values or another chart give it another name. */}}
{{- define "chancery.jobName" -}}
{{- $hash := list (first .).Release.Name (first .).Chart (first .).Values | toJson | sha256sum | trunc 8 -}}
{{ include "chancery.fullname" (first .) | trunc 40 }}-{{ last . }}-{{ $hash }}
{{- end }}
