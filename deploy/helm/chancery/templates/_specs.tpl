{{/*
Takes (list SCHEMA VALUE PATH), and fails if the value does not fit that part of a CustomResourceDefinition. With Helm 3,
Kubernetes drops unknown fields, so a mistyped selector would select all pods. Helm 4 would fail halfway through the upgrade.
*/}}
{{- define "chancery.checkSpec" -}}
{{- $schema := first . }}
{{- $value := index . 1 }}
{{- $path := last . }}
{{- if kindIs "invalid" $value }}
{{- if regexMatch `\.(pod|namespace)Selector` $path }}{{ fail (printf "%s has no value, so the rule would select more pods; complete or remove it" $path) }}{{ end }}
{{- else if ne $schema.type (get (dict "map" "object" "slice" "array" "bool" "boolean" "string" "string") (kindOf $value)) }}
{{- fail (printf "%s must have the type %s" $path $schema.type) }}
{{- else if eq $schema.type "array" }}
{{- range $value }}{{ include "chancery.checkSpec" (list $schema.items . $path) }}{{ end }}
{{- else if eq $schema.type "object" }}
{{- range $key, $inner := $value }}
{{- with $schema.additionalProperties | default (dig "properties" $key nil $schema) }}
{{- include "chancery.checkSpec" (list . $inner (printf "%s.%s" $path $key)) }}
{{- else }}
{{- fail (printf "%s has no field %s; use %s" $path $key (keys $schema.properties | sortAlpha | join ", ")) }}
{{- end }}
{{- end }}
{{- range $schema.required }}{{ if not (hasKey $value .) }}{{ fail (printf "%s needs %s" $path .) }}{{ end }}{{ end }}
{{- else if or (and $schema.enum (not (has $value $schema.enum))) (and $schema.pattern (not (regexMatch $schema.pattern $value))) }}
{{- fail (printf "%s is %q, but must match %v" $path $value (or $schema.enum $schema.pattern)) }}
{{- end }}
{{- end }}
