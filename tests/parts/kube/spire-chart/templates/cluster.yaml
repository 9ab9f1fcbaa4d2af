apiVersion: spire.spiffe.io/v1alpha1
kind: ClusterSPIFFEID
metadata:
  name: spire-mgmt-spire-default
  annotations: {{ toJson (index .Values "spire-server").controllerManager.identities.clusterSPIFFEIDs.default.annotations }}
spec:
  className: spire-mgmt-spire
  hint: default
  fallback: true
  spiffeIDTemplate: {{ quote "spiffe://{{ .TrustDomain }}/ns/{{ .PodMeta.Namespace }}/sa/{{ .PodSpec.ServiceAccountName }}" }}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.spiffe.io
  annotations: {{ toJson (index .Values "spiffe-csi-driver").csiDriverAnnotations }}
spec: {attachRequired: false, podInfoOnMount: true, fsGroupPolicy: None, volumeLifecycleModes: [Ephemeral]}
---
{{ .Values.csiDaemonSet }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: spire}
rules:
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
  - {apiGroups: [""], resources: [pods, nodes, nodes/pods], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: spire}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: spire}
subjects:
  - {kind: ServiceAccount, name: default, namespace: spire-server}
  - {kind: ServiceAccount, name: default, namespace: spire-system}
