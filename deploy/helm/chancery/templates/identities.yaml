{{- $kinds := dict "clusterSPIFFEIDs" "ClusterSPIFFEID" "clusterStaticEntries" "ClusterStaticEntry" "clusterFederatedTrustDomains" "ClusterFederatedTrustDomain" }}
{{- range $key, $kind := $kinds }}
{{- $version := first (printf "crds/%s.yaml" (lower $key) | $.Files.Get | fromYaml).spec.versions }}
{{- range $name, $spec := get $.Values.identities $key }}
{{- if $spec }}
{{- if not (regexMatch `^[a-z0-9.-]*[a-z0-9]$` $name) }}
{{- fail (printf "identities.%s.%s: use lower-case letters, digits, - and . for the name" $key $name) }}
{{- end }}
{{- include "chancery.checkSpec" (list $version.schema.openAPIV3Schema.properties.spec $spec (printf "identities.%s.%s" $key $name)) }}
---
apiVersion: spire.spiffe.io/v1alpha1
kind: {{ $kind }}
{{ include "chancery.metadataWith" (list (list $ $name "identity") (dict "namespace" "")) }}
spec: {{ include "chancery.withClass" (list $ $spec) }}
{{- end }}
{{- end }}
{{- end }}
