{{- $kinds := dict "clusterSPIFFEIDs" "ClusterSPIFFEID" "clusterStaticEntries" "ClusterStaticEntry" "clusterFederatedTrustDomains" "ClusterFederatedTrustDomain" }}
{{- $api := "spire.spiffe.io/v1alpha1" }}
{{- range $key, $kind := $kinds }}
{{- $version := first (printf "crds/%s.yaml" (lower $key) | $.Files.Get | fromYaml).spec.versions }}
{{- /* The release's resources of this kind in the cluster, by their keys. Empty for `helm template`. */}}
{{- $live := dict }}
{{- if and $.Release.IsUpgrade ($.Capabilities.APIVersions.Has (print $api "/" $kind)) }}
{{- range (lookup $api $kind "" "").items }}
{{- if include "chancery.isOwnIdentity" (list $ .metadata) }}
{{- $_ := set $live (trimPrefix (print (include "chancery.fullname" $) "-") .metadata.name) . }}
{{- end }}
{{- end }}
{{- end }}

{{- $specs := get $.Values.identities $key | default dict | deepCopy }}
{{- if eq $kind "ClusterSPIFFEID" }}
{{- range $name, $spec := include "chancery.istioRules" $ | fromYaml }}
{{- if get $specs $name }}{{ fail (printf "identities.%s.%s has the name of a rule for Istio; rename it, or set istio.createRules=false" $key $name) }}{{ end }}
{{- $_ := set $specs $name $spec }}
{{- end }}
{{- end }}
{{- range $name, $spec := $specs }}
{{- if $spec }}
{{- if not (regexMatch `^[a-z0-9.-]*[a-z0-9]$` $name) }}
{{- fail (printf "identities.%s.%s: use lower-case letters, digits, - and . for the name" $key $name) }}
{{- end }}
{{- $path := printf "identities.%s.%s" $key $name }}
{{- $fields := $spec }}
{{- $hasSelectors := and (eq $kind "ClusterSPIFFEID") (kindIs "map" $spec) }}
{{- if $hasSelectors }}{{ $fields = omit $spec "allPods" "allNamespaces" }}{{ end }}
{{- include "chancery.checkSpec" (list $version.schema.openAPIV3Schema.properties.spec $fields $path) }}
{{- if $hasSelectors }}{{ include "chancery.checkSelectors" (list $spec (dig $name "spec" dict $live) $path) }}{{ end }}
{{- $_ := unset $live $name }}
---
apiVersion: {{ $api }}
kind: {{ $kind }}
{{- $labels := hasKey $spec "className" | ternary dict (dict "chancery/registrar" (include "chancery.ownerLabel" $)) }}
{{ include "chancery.metadataWith" (list (list $ $name "identity") (dict "namespace" "" "labels" $labels)) }}
spec: {{ include "chancery.withClass" (list $ $fields) }}
{{- end }}
{{- end }}

{{- /*
The values no longer have the remaining resources. Helm deletes only those of its last successful upgrade, and would forget those that a
failed one has created. So each is rendered twice with a class that no registrar has. The first copy lets Helm track it again, and with Helm 4
ends its effect even if this upgrade fails too or runs no hooks. The second is a hook, which deletes it.

Helm 4's --wait never ends for the first copy, because no registrar updates its status.observedGeneration. So that copy is left out if
the last upgrade succeeded, after which Helm tracks the resource, or if it has that class already.
*/}}
{{- $isTracked := false }}
{{- if $live }}
{{- $last := lookup "v1" "Secret" $.Release.Namespace (printf "sh.helm.release.v1.%s.v%d" $.Release.Name (sub $.Release.Revision 1)) }}
{{- $isTracked = eq (dig "metadata" "labels" "status" "" $last) "deployed" }}
{{- end }}
{{- $hook := dict "helm.sh/hook" "post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- range $name, $resource := $live }}
{{- if ne (get $resource.metadata.annotations "helm.sh/resource-policy") "keep" }}
{{- range or $isTracked (eq (dig "className" "" $resource.spec) "removed-from-values") | ternary (list $hook) (list dict $hook) }}
---
apiVersion: {{ $api }}
kind: {{ $kind }}
{{ include "chancery.metadataWith" (list (list $ $name "identity") (dict "namespace" "" "annotations" .)) }}
spec: {{ set $resource.spec "className" "removed-from-values" | toJson }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
