# Runs four instances of chancery-load against the servers of the Helm chart; see docs/guides/load.md.
# The chart's value registrar.privilegedIDs must have the SPIFFE ID below.
# Replace IMAGE and START_AT. Every user who may create pods in this namespace can administer the
# servers, so delete these objects after the run.
apiVersion: v1
kind: Namespace
metadata:
  name: chancery-load
  # The pods mount a host path.
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
apiVersion: spire.spiffe.io/v1alpha1
kind: ClusterSPIFFEID
metadata:
  name: chancery-load
spec:
  spiffeIDTemplate: "spiffe://{{ .TrustDomain }}/chancery-load"
  admin: true
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: chancery-load}
  podSelector:
    matchLabels: {app.kubernetes.io/name: chancery-load}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: chancery-load
  namespace: chancery-load
spec:
  # Sets JOB_COMPLETION_INDEX. Both numbers must equal --instances.
  completionMode: Indexed
  completions: 4
  parallelism: 4
  # A new pod may start before its agent has its entry; the container then fails and is restarted.
  backoffLimit: 12
  template:
    metadata:
      labels: {app.kubernetes.io/name: chancery-load}
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      # Time to delete the simulated agents and their entries.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: chancery-load}
      containers:
        - name: load
          image: IMAGE
          args:
            - run
            - --scenario=sign
            - --duration=1m
            - --server=chancery-server.chancery.svc:8081
            - --workload-socket=/run/spiffe/api.sock
            - --instances=4
            - --start-at=START_AT
            - --print-histograms
          resources:
            requests: {cpu: "1", memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: spiffe, mountPath: /run/spiffe, readOnly: true}
      volumes:
        - name: spiffe
          hostPath: {path: /run/chancery-agent/public, type: Directory}
