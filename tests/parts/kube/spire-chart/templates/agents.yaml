{{- /* The second agent stands for another node, which stays with SPIRE until the end. */}}
{{- range $name, $cluster := dict "agent" "example-cluster" "other" "other" }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: spire-{{ $name }}, namespace: spire-system}
data:
  agent.conf: |
    agent {
      trust_domain = "example.org"
      data_dir = "/tmp/data"
      server_address = "spire-server.spire-server.svc.cluster.local"
      server_port = 443
      insecure_bootstrap = true
      socket_path = "/sockets/spire-agent.sock"
    }
    plugins {
      KeyManager "memory" { plugin_data {} }
      NodeAttestor "k8s_psat" { plugin_data { cluster = "{{ $cluster }}" } }
      WorkloadAttestor "k8s" { plugin_data { skip_kubelet_verification = true } }
    }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: spire-{{ $name }}, namespace: spire-system}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: {{ $name }}}}
  template:
    metadata: {labels: {app.kubernetes.io/name: {{ $name }}}}
    spec:
      hostPID: true
      initContainers:
        - name: folder
          image: localhost/busybox:1
          command: [sh, -ec, "cd /sockets; busybox rm -f spire-agent.sock; ln -sf spire-agent.sock api.sock; ln -sf spire-agent.sock socket; chown -R 1000:1000 ."]
          volumeMounts: [{name: sockets, mountPath: /sockets}]
      containers:
        - name: spire-agent
          image: {{ $.Values.images.agent }}
          command: [/opt/spire/bin/spire-agent, run, -config, /config/agent.conf]
          securityContext: {runAsUser: 1000, runAsGroup: 1000}
          env:
            - {name: MY_NODE_NAME, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          volumeMounts:
            - {name: programs, mountPath: /opt/spire/bin}
            - {name: config, mountPath: /config}
            - {name: sockets, mountPath: /sockets}
            - {name: token, mountPath: /var/run/secrets/tokens}
      volumes:
        - {name: programs, hostPath: {path: {{ $.Values.programs }}}}
        - {name: config, configMap: {name: spire-{{ $name }}}}
        - {name: sockets, hostPath: {path: /run/spire/{{ $name }}-sockets, type: DirectoryOrCreate}}
        - {name: token, projected: {sources: [{serviceAccountToken: {path: spire-agent, audience: spire-server}}]}}
{{- end }}
