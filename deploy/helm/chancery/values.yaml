# Required. It cannot be changed later.
trustDomain: ""
# Name of this Kubernetes cluster in the IDs of agents and registration entries.
# A change leaves pods without SVIDs until their agent is replaced, and leaves the entries of the old name behind.
clusterName: default
clusterDomain: cluster.local
# A cluster for tests, without backups. Any other new cluster needs backup.existingSecret.
dev: false
# Only the lifetimes of `chancery init`, which backup.existingSecret sets too: CAs last a year, or a week below a parent,
# and expired hosts may return for 30 days.
production: false
# HOST:PORT of the servers for clients outside this Kubernetes cluster. Invitations and enrolments contain it.
# Default: port 443 of admin.ingress.host, if that Ingress is enabled.
externalAddress: ""

# Attaches the servers to a parent cluster: docs/reference/helm-chart.md#a-departments-cluster.
department:
  # Secret with the key `enrolment.json`, from `chancery invite department NAME -write -` at the parent.
  existingSecret: ""
  # The department's prefix, such as /shop. Required unless it is isolated.
  prefix: ""
  # The department has a trust domain of its own.
  isolated: false

# The beginning of all object names; default: the name of the release. It cannot be changed later.
fullnameOverride: ""
# The label app.kubernetes.io/name; default: chancery. It cannot be changed later.
nameOverride: ""
# For all objects and pods.
commonLabels: {}
commonAnnotations: {}
# For Argo CD, Flux and `helm template`: every rendering gives the same result. A Job creates the cluster secret.
gitOps: false
# OpenShift chooses the servers' user and groups. Agents and the CSI driver may use the SCC `privileged`.
openshift: false

image:
  # Where you pushed the images `chancery` and `chancery-agent`.
  registry: localhost
  # Default: the chart's appVersion.
  tag: ""
  # Each as sha256:…; a digest takes precedence over the tag.
  digests: {server: "", agent: ""}
  # The processors for which you have each image, such as [amd64, arm64]. Pods stay off other nodes. The chart of a release
  # lists those of its images. An empty list allows every processor; servers and jobs then prefer amd64.
  architectures: {server: [], agent: []}
  pullPolicy: IfNotPresent
  pullSecrets: []

server:
  # false: the servers are elsewhere. See docs/reference/helm-chart.md#agents-only.
  enabled: true
  # 3, 5 or 7.
  replicas: 3
  # Secret with the key `cluster-secret`, at least 16 bytes. Default: the chart generates one.
  existingSecret: ""
  storage:
    # To change it later, see "Members and volumes" in docs/reference/helm-chart.md.
    size: 5Gi
    # Default: the cluster's default class.
    className: ""
  keys:
    # `disk`: each server has the CA keys on its volume. `pkcs11`: all use one HSM.
    backend: disk
    # Secret with the key `passphrase` (disk) or `pin` (pkcs11, required). Default with backup.existingSecret: a Job creates
    # a passphrase once.
    existingSecret: ""
    pkcs11:
      # Path in the container; mount it with extraVolumes and extraVolumeMounts.
      module: ""
      tokenLabel: chancery
      # Socket of a p11-kit server, if the module is p11-kit-client.so.
      p11KitSocket: ""
  # Any keys of chancery.toml, merged over those of the chart. Example: {issuance: {ca_ttl: 72h}}
  # A list replaces the chart's list; the next three values add to them.
  config: {}
  # More tables for node_attestors.k8s_psat.clusters.
  extraClusters: []
  # More tables for kubernetes.registrars.
  extraRegistrars: []
  # More tables for kubernetes.bundle_config_maps, such as {name: mesh/roots}. In this Kubernetes cluster, the
  # chart adds the permission, and creates the ConfigMap unless the table has `create: false`.
  extraBundleConfigMaps: []
  # A Job checks the configuration of servers and agents before each upgrade.
  validateConfig: true
  # The agent port, for agents outside this Kubernetes cluster. Every `service` of this chart also takes nodePort,
  # externalTrafficPolicy, loadBalancerClass and loadBalancerSourceRanges.
  service:
    type: ClusterIP
    annotations: {}
  # A server admits 12,000 connections for each GiB of its limit of memory, or of the node's memory without a limit.
  # Raise the request by 64 MiB for each 1,000 hosts of a server: docs/reference/limits.md#connections.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  # Default: prefer different nodes and zones.
  affinity: {}
  nodeSelector: {}
  tolerations: []
  # A constraint without a labelSelector selects the servers.
  topologySpreadConstraints: []
  priorityClassName: ""
  updateStrategy: {type: RollingUpdate}
  serviceAccount: {create: true, name: "", annotations: {}}
  # Any user works, with an fsGroup. Choose it before the first start, because it owns the files on the volumes.
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
    seccompProfile: {type: RuntimeDefault}
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  extraContainers: []

# OIDC discovery, behind the Service RELEASE-oidc.
oidc:
  enabled: false
  # The claim `iss` of JWT-SVIDs, such as https://oidc.example.org.
  issuer: ""
  # Secret of type kubernetes.io/tls for the issuer's host. Without one, configure server.config.oidc.acme.
  tlsSecret: ""
  service: {type: ClusterIP, port: 443, annotations: {}}
  # The default host is that of the issuer.
  ingress: {enabled: false, className: "", host: "", annotations: {}}
  # Who may connect, as in a NetworkPolicy. Default: everybody.
  from: []

# The bundle endpoint for other trust domains, behind the Service RELEASE-federation.
federation:
  enabled: false
  # Secret of type kubernetes.io/tls, for the profile https_web. Without one, the profile is https_spiffe.
  tlsSecret: ""
  service: {type: ClusterIP, port: 443, annotations: {}}
  ingress: {enabled: false, className: "", host: "", annotations: {}}
  # Who may connect, as in a NetworkPolicy. Default: everybody.
  from: []

# The API for `chancery` on other machines, behind the Service RELEASE-admin. An Ingress must pass TLS through.
admin:
  enabled: false
  service: {type: ClusterIP, port: 443, annotations: {}}
  ingress: {enabled: false, className: "", host: "", annotations: {}}
  # Who may connect, as in a NetworkPolicy. Default: everybody.
  from: []

# The CA of an Istio mesh, behind the Service RELEASE-istio: docs/guides/kubernetes/istio.md. It needs no agents.
istio:
  enabled: false
  # istiod's namespace, which must exist.
  namespace: istio-system
  # Istio's meshConfig.rootNamespace, which must exist. It gets the policy with the locks. Default: istiod's namespace.
  rootNamespace: ""
  # The revisions of istiod besides the default one, such as [canary].
  revisions: []
  # Istio's value global.multiCluster.clusterName.
  clusterID: Kubernetes
  # For ambient mode: ["istio-system:ztunnel"]. These service accounts get the certificates of the pods on their node.
  nodeProxies: []
  # Creates ClusterSPIFFEIDs for the pods with a proxy, and with nodeProxies for those in ambient mode. false: you write the rules.
  createRules: true
  # The longest lifetime of a proxy's certificate. A new root waits this long before it signs.
  maxTTL: 1h
  # Writes the ConfigMaps istio-ca-root-cert, the Secret istiod-tls and the policy with the locks. Set it to false while istiod's own CA runs.
  publish: true
  # A label selector for the namespaces that get that ConfigMap, such as istio-injection=enabled. Default: all.
  namespaceSelector: ""
  # More roots in PEM that only the mesh's proxies trust, while a mesh moves from another CA.
  extraRoots: ""
  service: {type: ClusterIP, port: 443, annotations: {}}
  # Who may connect, as in a NetworkPolicy. Default: everybody.
  from: []

# Labels that become selectors of agents.
nodeAttestation:
  allowedNodeLabelKeys: []
  allowedPodLabelKeys: []

registrar:
  # Its entries stay when you turn it off. So remove the rules first, and apply that.
  enabled: true
  # Only custom resources of this class apply. Two releases in one Kubernetes cluster need different classes.
  className: ""
  watchClassless: false
  # New and edited resources must always keep the limits of departments. With this, so must those that an older release has applied.
  enforceDepartments: false
  # SPIFFE IDs to which custom resources may give `admin` or `downstream`.
  privilegedIDs: []
  # The claims, subject fields and IP addresses that custom resources may set, such as groups=payments-*, OU=payments and 10.1.0.0/16.
  allowedClaims: []
  allowedSubjectFields: []
  allowedIPRanges: []
  # Regular expressions. The namespaces of the servers and the agents are always ignored.
  ignoreNamespaces: ["^kube-system$", "^kube-public$"]

# Custom resources, each as NAME: SPEC. They are named RELEASE-NAME and get the registrar's class.
# A ClusterSPIFFEID needs a selector, or `allPods: true`; docs/reference/helm-chart.md has the rules.
identities:
  clusterSPIFFEIDs: {}
  clusterStaticEntries: {}
  clusterFederatedTrustDomains: {}

agent:
  enabled: true
  # With server.enabled=false: the servers, each as HOST:PORT.
  servers: []
  # With server.enabled=false: the output of `chancery bundle show`. Agents use it until the servers publish theirs.
  trustBundle: ""
  # Namespace of the agents and the CSI driver. Default: that of the release.
  namespace: ""
  # Creates that namespace, with the Pod Security level `privileged`.
  createNamespace: false
  # Folder on each node that workloads mount, and the name of the socket in it.
  socketDir: /run/chancery-agent/public
  socketName: api.sock
  # Other names of the socket in that folder. Istio uses `socket` by default.
  socketAliases: [api.sock, spire-agent.sock, socket]
  # An init container waits until no other agent listens there, gives the folder to the agent's user, and creates the aliases.
  prepareSocketDir: true
  # Folder on each node for the admin socket, which serves the Delegated Identity API. Default: no admin socket.
  adminSocketDir: ""
  adminSocketName: admin.sock
  # SPIFFE IDs of the workloads that may fetch the identities of all pods on their node, such as Cilium's agent.
  authorizedDelegates: []
  # `api_server` works in every cluster. `kubelet` puts no load on the API server; it needs Kubernetes 1.33
  # and kubelet certificates from the cluster's CA.
  podSource: api_server
  # Adds the selectors k8s:ns-label.
  namespaceLabels: false
  # Any keys of agent.toml, merged over those of the chart.
  # Example: {tls: {min_version: "1.3"}, workload_x509_svid_key_type: ec-p384}
  config: {}
  resources:
    requests: {cpu: 20m, memory: 64Mi}
  affinity: {}
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: [{operator: Exists}]
  priorityClassName: system-node-critical
  # Creates the ResourceQuota without which GKE refuses that class outside kube-system. "auto": only on GKE.
  priorityClassQuota: auto
  # Two agents cannot share a node, so do not set maxSurge.
  updateStrategy: {type: RollingUpdate}
  serviceAccount: {create: true, name: "", annotations: {}}
  # Any user works.
  podSecurityContext: {runAsUser: 0, runAsGroup: 0}
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
    seccompProfile: {type: RuntimeDefault}
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  extraContainers: []

# The SPIFFE CSI driver mounts the socket's folder into pods that may not use host paths. It runs on the agents' nodes.
csiDriver:
  enabled: false
  name: csi.spiffe.io
  # With a tag or a digest.
  image: ghcr.io/spiffe/spiffe-csi-driver:0.2.13
  registrarImage: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0
  # The kubelet's --root-dir.
  kubeletDir: /var/lib/kubelet
  resources:
    requests: {cpu: 5m, memory: 16Mi}
  updateStrategy: {type: RollingUpdate}
  serviceAccount: {create: true, name: "", annotations: {}}
  podLabels: {}
  podAnnotations: {}
  initContainers: []

# Backups: docs/runbooks/recovery-on-kubernetes.md.
backup:
  # Secret with the key `backup-key`, from `chancery backup recovery-key -writerKeyFile`. Each server then writes full backups
  # to its volume. For `store`, it may also have AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # An S3-compatible store for those backups and the admin log: s3://BUCKET/FOLDER or https://HOST/BUCKET/FOLDER.
  store: ""
  # The servers record their cluster in a ConfigMap in this namespace, which must exist. So they wait for a restore even if
  # their own namespace was deleted. Choose one that is not deleted with it. Empty: no such ConfigMap.
  recordNamespace: kube-public
  # Older daily backups of the same cluster are deleted, except in the store.
  keep: 14
  # A cron schedule, such as "17 3 * * *", for unencrypted backups of the state alone.
  schedule: ""
  # Required with a schedule: where backups are stored. Example: {persistentVolumeClaim: {claimName: backups}}
  volume: {}
  # Required with a schedule: an image with `sh` and `kubectl`. It may run commands in the servers' pods.
  kubectlImage: ""
  resources:
    requests: {cpu: 100m, memory: 64Mi}

# Replaces a cluster that has lost its majority or its data: docs/runbooks/recovery-on-kubernetes.md. Reset these values afterwards.
recovery:
  # The cluster to replace, from `chancery status -verbose`. Servers of any other cluster ignore these values.
  clusterID: ""
  # Number of the pod that recovers or restores: 0, 1 or 2.
  pod: 0
  # The backup to restore: the address of a store, or a file below /var/lib/chancery. Default: the pod recovers from its own data.
  backup: ""
  # For a full backup: Secret with the key `recovery-key`. Pods mount it only while `clusterID` is set.
  existingSecret: ""
  # If that key was replaced after the backup: another such Secret, with the current key.
  newKeySecret: ""
  # Continues although the cluster with this ID still runs elsewhere, because a thief has it.
  stolenCluster: ""
  # Continues although later events are missing or cannot be verified, as with a backup file on a new volume.
  acceptIncompleteLog: false
  # Continues without a key for a root that workloads trust.
  acceptNewRoots: false
  # Recovers from a store that has lost data.
  shortStore: false
  # A restore undoes the changes that meet all of these: two times, such as "2027-01-03T09:15:00Z", and an actor.
  undoFrom: ""
  undoUntil: ""
  undoActor: ""

networkPolicy:
  enabled: true
  # Who may read metrics and health pages. Default: all pods.
  metricsFrom: [{namespaceSelector: {}}]
  # More ingress rules for the servers, such as for agents outside this cluster.
  extraIngress: []

monitoring:
  # PodMonitors for servers and agents, and a PrometheusRule.
  prometheusOperator: false
  # The tlsConfig of each PodMonitor, if server.config or agent.config has metrics.tls.
  tlsConfig: {server: {}, agent: {}}
  # A ConfigMap for Grafana's dashboard sidecar.
  grafanaDashboard: false
  # Labels by which Prometheus selects these objects.
  labels: {}
  # Where the folder docs/ or the site of `make docs` is published. Unless this is a URL, alerts have no runbook links.
  docsUrl: docs

# More objects for the release. A map is used as it is; a string is a Helm template.
extraObjects: []
