{{/* The classes of the custom resources that the registrar applies, as JSON. "" stands for those without a class. */}}
{{- define "chancery.classes" -}}
{{- $registrar := .Values.registrar }}
{{- $classes := $registrar.watchClassless | ternary (list $registrar.className "") (list $registrar.className) | uniq }}
{{- $registrar.enabled | ternary $classes list | toJson }}
{{- end }}

{{/* One line for each other release that applies the same resources. Charts up to 0.4.0 do not record their classes. */}}
{{- define "chancery.classWarnings" -}}
{{- range $role := (lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" "").items }}
{{- $isOld := eq "chancery" (dig "labels" "app.kubernetes.io/name" "" .metadata) | and (toJson .rules | contains "clusterspiffeids") }}
{{- range dig "annotations" "chancery/registrar-classes" ($isOld | ternary `[""]` "[]") .metadata | fromJsonArray }}
{{- if include "chancery.classes" $ | fromJsonArray | has . }}
WARNING: the servers {{ $role.metadata.name }} may apply the same custom resources as this release, so that both
issue those identities. Give each release its own registrar.className, and set className in the resources.
{{- end }}
{{- end }}
{{- end }}
{{- end }}
