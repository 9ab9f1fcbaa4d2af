# The defaults that each release has added to values.yaml, for `helm upgrade --reuse-values`. `marker` is a key of
# `agent` that came with them. The test of the chart compares this file with values.yaml.
- marker: prepareSocketDir
  values:
    fullnameOverride: ''
    nameOverride: ''
    commonLabels: {}
    commonAnnotations: {}
    gitOps: false
    openshift: false
    image:
      digests: {server: '', agent: ''}
    server:
      extraClusters: []
      extraRegistrars: []
      extraBundleConfigMaps: []
      validateConfig: true
      topologySpreadConstraints: []
      updateStrategy: {type: RollingUpdate}
      serviceAccount:
        create: true
        name: ''
        annotations: {}
      podSecurityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
        seccompProfile: {type: RuntimeDefault}
      podLabels: {}
      extraContainers: []
    oidc:
      enabled: false
      issuer: ''
      tlsSecret: ''
      service:
        type: ClusterIP
        port: 443
        annotations: {}
      ingress:
        enabled: false
        className: ''
        host: ''
        annotations: {}
      from: []
    federation:
      enabled: false
      tlsSecret: ''
      service:
        type: ClusterIP
        port: 443
        annotations: {}
      ingress:
        enabled: false
        className: ''
        host: ''
        annotations: {}
      from: []
    admin:
      enabled: false
      service:
        type: ClusterIP
        port: 443
        annotations: {}
      ingress:
        enabled: false
        className: ''
        host: ''
        annotations: {}
      from: []
    identities:
      clusterSPIFFEIDs: {}
      clusterStaticEntries: {}
      clusterFederatedTrustDomains: {}
    agent:
      namespace: ''
      createNamespace: false
      socketAliases: [api.sock, spire-agent.sock, socket]
      prepareSocketDir: true
      adminSocketDir: ''
      adminSocketName: admin.sock
      authorizedDelegates: []
      updateStrategy: {type: RollingUpdate}
      serviceAccount:
        create: true
        name: ''
        annotations: {}
      podSecurityContext: {runAsUser: 0, runAsGroup: 0}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
        seccompProfile: {type: RuntimeDefault}
      podLabels: {}
      extraVolumes: []
      extraVolumeMounts: []
      initContainers: []
      extraContainers: []
    csiDriver:
      enabled: false
      name: csi.spiffe.io
      image: ghcr.io/spiffe/spiffe-csi-driver:0.2.13
      registrarImage: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0
      kubeletDir: /var/lib/kubelet
      resources:
        requests: {cpu: 5m, memory: 16Mi}
      updateStrategy: {type: RollingUpdate}
      serviceAccount:
        create: true
        name: ''
        annotations: {}
      podLabels: {}
      podAnnotations: {}
      initContainers: []
    backup:
      schedule: ''
      keep: 14
      volume: {}
      kubectlImage: ''
      resources:
        requests: {cpu: 100m, memory: 64Mi}
    recovery: {clusterID: '', pod: 0, backup: '', shortStore: false}
    extraObjects: []
- marker: priorityClassQuota
  values:
    registrar: {enforceDepartments: false}
    agent: {priorityClassQuota: auto}
# No marker: these are always added, because a missing server.enabled must never remove the servers.
- marker: ''
  values:
    dev: false
    production: false
    backup: {existingSecret: '', store: '', recordNamespace: kube-public}
    recovery: {existingSecret: '', newKeySecret: '', stolenCluster: '', acceptIncompleteLog: false, acceptNewRoots: false, undoFrom: '', undoUntil: '', undoActor: ''}
    image:
      architectures: {server: [], agent: []}
    externalAddress: ''
    department: {existingSecret: '', prefix: '', isolated: false}
    istio:
      enabled: false
      namespace: istio-system
      rootNamespace: ''
      revisions: []
      clusterID: Kubernetes
      nodeProxies: []
      createRules: true
      maxTTL: 1h
      publish: true
      namespaceSelector: ''
      extraRoots: ''
      service: {type: ClusterIP, port: 443, annotations: {}}
      from: []
    server: {enabled: true}
    registrar: {privilegedIDs: [], allowedClaims: [], allowedSubjectFields: [], allowedIPRanges: []}
    agent: {servers: [], trustBundle: ''}
    monitoring:
      tlsConfig: {server: {}, agent: {}}
