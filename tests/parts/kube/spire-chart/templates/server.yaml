apiVersion: v1
kind: ConfigMap
metadata: {name: spire-server, namespace: spire-server}
data:
  server.conf: |
    server {
      trust_domain = "example.org"
      data_dir = "/tmp/data"
      bind_address = "0.0.0.0"
      bind_port = 8081
    }
    plugins {
      DataStore "sql" {
        plugin_data {
          database_type = "sqlite3"
          connection_string = "/tmp/data/spire.db"
        }
      }
      KeyManager "memory" { plugin_data {} }
      NodeAttestor "k8s_psat" {
        plugin_data {
          clusters = {
            "example-cluster" = { service_account_allow_list = ["spire-system:default"] }
            "other" = { service_account_allow_list = ["spire-system:default"] }
          }
        }
      }
    }
---
apiVersion: v1
kind: Service
metadata: {name: spire-server, namespace: spire-server}
spec:
  selector: {app: spire-server}
  ports: [{port: 443, targetPort: 8081}]
---
apiVersion: v1
kind: Pod
metadata: {name: spire-server-0, namespace: spire-server, labels: {app: spire-server}}
spec:
  containers:
    - name: spire-server
      image: {{ .Values.images.server }}
      command: [spire-server, run, -config, /config/server.conf]
      env:
        - {name: PATH, value: /opt/spire/bin}
        - {name: SPIRE_SERVER_PRIVATE_SOCKET, value: /tmp/spire-server/private/api.sock}
      readinessProbe: {tcpSocket: {port: 8081}, periodSeconds: 2}
      volumeMounts:
        - {name: programs, mountPath: /opt/spire/bin}
        - {name: config, mountPath: /config}
  volumes:
    - {name: programs, hostPath: {path: {{ .Values.programs }}}}
    - {name: config, configMap: {name: spire-server}}
