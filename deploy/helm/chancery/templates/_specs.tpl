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

{{/*
Takes (list RULE LIVE PATH): a ClusterSPIFFEID in the values, and its spec in the cluster, if it has one. Fails if a blank selector would
select everything, unless the rule says so or does that already. When Helm merges earlier values, it drops a blank selector, so a
missing one can be blank too.
*/}}
{{- define "chancery.checkSelectors" -}}
{{- $rule := first . }}
{{- $live := index . 1 }}
{{- range $selector, $consent := dict "podSelector" "allPods" "namespaceSelector" "allNamespaces" }}
{{- $isMeant := dig $consent false $rule }}
{{- if not (kindIs "bool" $isMeant) }}{{ fail (printf "%s.%s must be true or false" (last $) $consent) }}{{ end }}
{{- if not (or $isMeant (include "chancery.hasTerms" (get $rule $selector))) }}
{{- $isOnlyLimit := and (eq $selector "podSelector") (not $rule.fallback) (not (include "chancery.hasTerms" $rule.namespaceSelector)) }}
{{- $isBlank := or (hasKey $rule $selector) $isOnlyLimit }}
{{- if $live }}{{ $isBlank = include "chancery.hasTerms" (get $live $selector) }}{{ end }}
{{- if $isBlank }}
{{- fail (printf "%s.%s is blank or missing, and would select all %ss; complete it, or set `%s: true` in the rule" (last $) $selector (trimSuffix "Selector" $selector) $consent) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a label selector, which may be missing. Empty if it selects everything. */}}
{{- define "chancery.hasTerms" -}}
{{- with . }}{{ if or .matchLabels .matchExpressions }}true{{ end }}{{ end }}
{{- end }}

{{/* Takes (list $ METADATA) of a custom resource in the cluster. Empty unless Helm has created it from this release's `identities`. */}}
{{- define "chancery.isOwnIdentity" -}}
{{- $root := first . }}
{{- $metadata := last . }}
{{- $release := dict "meta.helm.sh/release-name" $root.Release.Name "meta.helm.sh/release-namespace" $root.Release.Namespace }}
{{- $isOwn := hasPrefix (print (include "chancery.fullname" $root) "-") $metadata.name }}
{{- range $field, $wanted := dict "annotations" $release "labels" (include "chancery.selector" (list $root "identity") | fromYaml) }}
{{- range $key, $value := $wanted }}{{ $isOwn = and $isOwn (eq (dig $field $key "" $metadata) $value) }}{{ end }}
{{- end }}
{{- if $isOwn }}true{{ end }}
{{- end }}
