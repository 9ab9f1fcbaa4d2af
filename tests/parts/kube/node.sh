#!/usr/bin/env bash
# Process 1 of a Kubernetes cluster with one node, in network, mount and PID namespaces of its own.
# KUBE_DIR is its folder, with image archives in images/; the programs are in PATH.
# Creates $KUBE_DIR/ready when pods can run. $KUBE_DIR/pki/admin.conf is the kubeconfig.
set -eu
W=${KUBE_DIR:?} P=$KUBE_DIR/pki L=$KUBE_DIR/log
PORT=443 BIND=0.0.0.0 ADV=10.244.0.1 EP=22379
[ $$ = 1 ] || { echo "node.sh: run tests/parts/kubernetes instead" >&2; exit 2; }

pki() {
  mkdir -p "$P"; cd "$P"
  openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -days 30 -subj /CN=test-ca 2>/dev/null
  openssl genrsa -out sa.key 2048 2>/dev/null; openssl rsa -in sa.key -pubout -out sa.pub 2>/dev/null
  local n s; while read -r n s; do
    openssl req -newkey rsa:2048 -nodes -keyout $n.key -subj "$s" -out $n.csr 2>/dev/null
    openssl x509 -req -in $n.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 30 -out $n.crt -extfile <(
      echo extendedKeyUsage=serverAuth,clientAuth
      echo subjectAltName=IP:127.0.0.1,IP:10.244.0.1,IP:10.96.0.1,DNS:localhost,DNS:kubernetes.default.svc) 2>/dev/null
    cat > $n.conf <<E
apiVersion: v1
kind: Config
clusters: [{name: t, cluster: {server: "https://127.0.0.1:$PORT", certificate-authority: $P/ca.crt}}]
users: [{name: u, user: {client-certificate: $P/$n.crt, client-key: $P/$n.key}}]
contexts: [{name: c, context: {cluster: t, user: u}}]
current-context: c
E
  done <<E
apiserver /CN=kube-apiserver
admin /O=system:masters/CN=admin
manager /CN=system:kube-controller-manager
scheduler /CN=system:kube-scheduler
node1 /O=system:nodes/CN=system:node:node1
E
  cd "$W"
}

control() { # etcd and the apiserver; returns when it is ready
  mkdir -p "$L"; pki
  etcd --name t --data-dir "$W/etcd" --listen-client-urls http://127.0.0.1:$EP --advertise-client-urls http://127.0.0.1:$EP \
    --listen-peer-urls http://127.0.0.1:$((EP+1)) --initial-advertise-peer-urls http://127.0.0.1:$((EP+1)) \
    --initial-cluster t=http://127.0.0.1:$((EP+1)) > "$L/etcd" 2>&1 &
  kube-apiserver --etcd-servers=http://127.0.0.1:$EP --bind-address=$BIND --secure-port=$PORT --advertise-address=$ADV \
    --tls-cert-file="$P/apiserver.crt" --tls-private-key-file="$P/apiserver.key" \
    --client-ca-file="$P/ca.crt" --service-account-issuer=https://kubernetes.default.svc \
    --service-account-key-file="$P/sa.pub" --service-account-signing-key-file="$P/sa.key" \
    --service-cluster-ip-range=10.96.0.0/24 --authorization-mode=Node,RBAC --allow-privileged=true --profiling=false \
    --kubelet-client-certificate="$P/admin.crt" --kubelet-client-key="$P/admin.key" --kubelet-certificate-authority="$P/ca.crt" \
    --kubelet-preferred-address-types=InternalIP > "$L/apiserver" 2>&1 &
  local i; for i in $(seq 600); do kubectl --kubeconfig "$P/admin.conf" get --raw /readyz > /dev/null 2>&1 && return; sleep .1; done
  tail -5 "$L/apiserver" >&2; return 1
}

node() { # runs as process 1 of the cluster's own namespaces
  ip link set lo up
  ip link add cni0 type bridge; ip addr add 10.244.0.1/24 dev cni0; ip link set cni0 up; ip route add default dev cni0
  # kubelet sets these three for the whole machine unless it finds them set: let it find them, in here only
  set -- vm/overcommit_memory 1 kernel/panic 10 kernel/panic_on_oops 1
  while [ $# -gt 0 ]; do echo $2 > "$W/${1//\//.}"; mount --bind "$W/${1//\//.}" /proc/sys/$1; shift 2; done
  echo "nameserver 10.244.0.1" > "$W/resolv.conf"; mount --bind "$W/resolv.conf" /etc/resolv.conf
  local d; for d in /run/netns /run/containerd /run/chancery-agent /run/chancery-state /run/spire /var/log /var/lib/kubelet /var/lib/cni; do
    mkdir -p $d; mount -t tmpfs -o mode=755 none $d; done   # left empty outside
  mount --make-rshared /
  control
  kube-controller-manager --kubeconfig="$P/manager.conf" --authentication-kubeconfig="$P/manager.conf" \
    --authorization-kubeconfig="$P/manager.conf" --service-account-private-key-file="$P/sa.key" --root-ca-file="$P/ca.crt" \
    --use-service-account-credentials --bind-address=127.0.0.1 --leader-elect=false > "$L/manager" 2>&1 &
  kube-scheduler --kubeconfig="$P/scheduler.conf" --authentication-kubeconfig="$P/scheduler.conf" \
    --authorization-kubeconfig="$P/scheduler.conf" --bind-address=127.0.0.1 --leader-elect=false > "$L/scheduler" 2>&1 &
  mkdir -p "$W/cni"
  cat > "$W/cni/10-bridge.conflist" <<E
{"cniVersion":"0.4.0","name":"test","plugins":[{"type":"bridge","bridge":"cni0","isGateway":true,
 "ipam":{"type":"host-local","subnet":"10.244.0.0/24","dataDir":"$W/ipam","routes":[{"dst":"0.0.0.0/0"}]}}]}
E
  cat > "$W/containerd.toml" <<E
version = 2
root = "$W/containerd/root"
state = "$W/containerd/state"
[grpc]
  address = "$W/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/busybox:1"
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "$W/cni"
E
  containerd -c "$W/containerd.toml" > "$L/containerd" 2>&1 &
  local i; for i in $(seq 100); do ctr -a "$W/containerd.sock" version > /dev/null 2>&1 && break; sleep .1; done
  for i in "$W"/images/*.tar; do
    ctr -a "$W/containerd.sock" -n k8s.io images import "$i" > /dev/null; done
  mkdir -p "$W/manifests"
  cat > "$W/kubelet.yaml" <<E
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
failCgroupV1: false
cgroupDriver: cgroupfs
enforceNodeAllocatable: []
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
containerRuntimeEndpoint: unix://$W/containerd.sock
podLogsDir: $W/podlogs
volumePluginDir: $W/volplugins
resolvConf: ""
clusterDNS: [10.244.0.1]
clusterDomain: cluster.local
readOnlyPort: 10255
staticPodPath: $W/manifests
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi, nodefs.available: 0%, imagefs.available: 0%, nodefs.inodesFree: 0%}
tlsCertFile: $P/node1.crt
tlsPrivateKeyFile: $P/node1.key
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: $P/ca.crt}}
authorization: {mode: Webhook}
E
  kubelet --config="$W/kubelet.yaml" --root-dir="$W/kubelet" --kubeconfig="$P/node1.conf" --hostname-override=node1 \
    --node-ip=10.244.0.1 > "$L/kubelet" 2>&1 &
  kube-proxy --kubeconfig="$P/admin.conf" --proxy-mode=nftables --cluster-cidr=10.244.0.0/24 --hostname-override=node1 \
    --bind-address=10.244.0.1 --healthz-bind-address=127.0.0.1:10256 --metrics-bind-address=127.0.0.1:10249 \
    --conntrack-max-per-core=0 > "$L/proxy" 2>&1 &
  cat > "$W/Corefile" <<E
. {
  bind 10.244.0.1
  kubernetes cluster.local {
    kubeconfig $P/admin.conf c
  }
}
E
  coredns -conf "$W/Corefile" > "$L/coredns" 2>&1 &
  kubectl --kubeconfig "$P/admin.conf" wait --for=create node/node1 --timeout=180s > /dev/null
  kubectl --kubeconfig "$P/admin.conf" wait --for=condition=Ready node/node1 --timeout=180s > /dev/null
  touch "$W/ready"; wait
}

node
