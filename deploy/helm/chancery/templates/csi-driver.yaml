{{- if .Values.csiDriver.enabled }}
{{- $driver := list . "csi-driver" }}
{{- $values := .Values.csiDriver }}
{{- $plugin := printf "%s/plugins/%s" $values.kubeletDir $values.name }}
{{- $labels := .Values.openshift | ternary (dict "security.openshift.io/csi-ephemeral-volume-profile" "restricted") dict }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
{{ include "chancery.metadataWith" (list $driver (dict "name" $values.name "namespace" "" "labels" $labels)) }}
spec:
  attachRequired: false
  podInfoOnMount: true
  fsGroupPolicy: None
  volumeLifecycleModes: [Ephemeral]
---
apiVersion: apps/v1
kind: DaemonSet
{{ include "chancery.metadata" $driver }}
spec:
  updateStrategy: {{ toJson $values.updateStrategy }}
  selector:
    matchLabels: {{- include "chancery.selector" $driver | nindent 6 }}
  template:
    {{- include "chancery.podMetadata" (list . (dict "kubectl.kubernetes.io/default-container" "driver") "csi-driver") | nindent 4 }}
    spec:
      serviceAccountName: {{ include "chancery.serviceAccount" $driver | quote }}
      automountServiceAccountToken: false
      # It runs on the same nodes as the agent.
      {{- include "chancery.placement" (list . "agent") | nindent 6 }}
      affinity: {{ include "chancery.affinity" (list . .Values.agent.affinity "agent") }}
      initContainers: {{ toJson $values.initContainers }}
      containers:
        - name: driver
          image: {{ quote $values.image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [-workload-api-socket-dir, /run/sockets, -plugin-name, {{ quote $values.name }}, -csi-socket-path, /csi/csi.sock]
          env:
            - name: MY_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          # Only privileged containers may create mounts that other pods see.
          securityContext: {privileged: true, runAsUser: 0, readOnlyRootFilesystem: true}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: sockets, mountPath: /run/sockets, readOnly: true}
            - {name: plugin, mountPath: /csi}
            - {name: pods, mountPath: "{{ $values.kubeletDir }}/pods", mountPropagation: Bidirectional}
        - name: registrar
          image: {{ quote $values.registrarImage }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [-csi-address, /csi/csi.sock, -kubelet-registration-path, "{{ $plugin }}/csi.sock", -health-port, "9809"]
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # A restart registers the driver with the kubelet again.
          livenessProbe:
            httpGet: {path: /healthz, port: 9809}
            initialDelaySeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - name: sockets
          hostPath: {path: {{ quote .Values.agent.socketDir }}, type: DirectoryOrCreate}
        - name: plugin
          hostPath: {path: {{ quote $plugin }}, type: DirectoryOrCreate}
        - name: pods
          hostPath: {path: "{{ $values.kubeletDir }}/pods", type: Directory}
        - name: registration
          hostPath: {path: "{{ $values.kubeletDir }}/plugins_registry", type: Directory}
{{- end }}
