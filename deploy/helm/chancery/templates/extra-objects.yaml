{{- /* With the labels, the recipe for kubectl finds the objects that were removed from the values. The namespace is the one that Helm would use. */}}
{{- $labels := dict "chancery/extra-object-of" .Release.Name "chancery/release-namespace" .Release.Namespace }}
{{- $defaults := dict "metadata" (dict "namespace" .Release.Namespace "labels" $labels) }}
{{- range .Values.extraObjects }}
{{- $text := toYaml . }}
{{- if kindIs "string" . }}{{ $text = tpl . $ }}{{ end }}
{{- range regexSplit "(?m)^---([ \t\r]|$)" $text -1 }}
{{- $object := fromYaml . }}
{{- if not $object.kind }}
---
{{ . }}
{{- else }}
{{- range ternary $object.items (list $object) (and (hasSuffix "List" (toString $object.kind)) (hasKey $object "items")) }}
---
{{ merge . (deepCopy $defaults) | toYaml }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
