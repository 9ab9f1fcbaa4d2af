{{- $kinds := dict "clusterSPIFFEIDs" "ClusterSPIFFEID" "clusterStaticEntries" "ClusterStaticEntry" "clusterFederatedTrustDomains" "ClusterFederatedTrustDomain" }}
{{- range $key, $kind := $kinds }}
{{- range $name, $spec := get $.Values.identities $key }}
{{- if $spec }}
---
apiVersion: spire.spiffe.io/v1alpha1
kind: {{ $kind }}
{{ include "chancery.metadataWith" (list (list $ $name "identity") (dict "namespace" "")) }}
spec: {{ include "chancery.withClass" (list $ $spec) }}
{{- end }}
{{- end }}
{{- end }}
