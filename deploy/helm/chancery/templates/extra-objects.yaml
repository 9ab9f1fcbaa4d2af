{{- /* With these labels, the recipe for kubectl finds the objects that were removed from the values. */}}
{{- $labels := dict "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/managed-by" .Release.Service }}
{{- range .Values.extraObjects }}
{{- $text := toYaml . }}
{{- if kindIs "string" . }}{{ $text = tpl . $ }}{{ end }}
{{- range regexSplit "(?m)^---[ \t]*$" $text -1 }}
{{- $object := fromYaml . }}
---
{{ if $object.kind }}{{ merge $object (dict "metadata" (dict "labels" $labels)) | toYaml }}{{ else }}{{ . }}{{ end }}
{{- end }}
{{- end }}
