#!/bin/sh
# Runs a Kubernetes cluster of one node, with real pods, until this process is killed. Start it as root in new namespaces:
#
#   unshare --mount --net --pid --uts --ipc --fork --kill-child --mount-proc sh node.sh TOOLS WORK
#
# TOOLS is the conda-forge environment of deploy/setup.sh. WORK has the images to load, as images/*.tar, and gets the logs
# and `kubeconfig`. The host's sysctls and cgroups are read-only in here, so the limits of pods are not enforced.
set -eu
if [ $$ != 1 ]; then echo "node.sh must be the first process of its own namespaces" >&2; exit 2; fi
tools=$1 work=$2 address=10.88.0.1
export PATH="$tools/bin:$PATH:/usr/sbin:/sbin" HOME="$work" KUBECONFIG="$work/kubeconfig"
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
cd "$work"
mkdir cni sysctls lib log

protect_host() {
	if mountpoint -q /sys/fs/cgroup/unified; then umount /sys/fs/cgroup/unified; fi
	mounts=$(findmnt --list --noheadings --output TARGET --submounts /sys)
	for mount in $mounts; do mount -o remount,bind,ro "$mount"; done
	# Only the settings below net/ belong to the namespace.
	for group in /proc/sys/*; do
		if [ "$group" != /proc/sys/net ]; then mount --bind "$group" "$group" && mount -o remount,bind,ro "$group" || exit; fi
	done
	# The kubelet does not start unless it reads these values.
	while read -r name value; do
		echo "$value" >"sysctls/${name##*/}"
		mount --bind "sysctls/${name##*/}" "/proc/sys/$name"
	done <<-END
		vm/overcommit_memory 1
		vm/panic_on_oom 0
		kernel/panic 10
		kernel/panic_on_oops 1
		kernel/keys/root_maxkeys 1000000
		kernel/keys/root_maxbytes 25000000
	END
	mount -t tmpfs run /run
	mount --bind lib /var/lib
	mount --bind log /var/log
	mount --make-rshared /
}

start() { "$@" >"$1.log" 2>&1 & }
supervise() { until "$@" >>"$1.log" 2>&1; do sleep 1; done & }
retry() { until "$@" >/dev/null 2>&1; do sleep 0.2; done; }

protect_host
hostname node
ip link set lo up
ip link add pods type bridge
ip address add "$address/24" dev pods
ip link set pods up
ip route add default dev pods

cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.88.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >runtime <<END
#!/bin/sh
exec "$tools/bin/crun" --cgroup-manager=disabled "\$@"
END
chmod +x runtime
cat >containerd.toml <<END
version = 2
disabled_plugins = [
  "io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs",
]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/sandbox:test"
disable_apparmor = true
disable_cgroup = true
restrict_oom_score_adj = true
cni = { bin_dir = "$tools/lib/cni", conf_dir = "$work/cni" }
containerd.runtimes.runc = { runtime_type = "io.containerd.runc.v2", options = { BinaryName = "$work/runtime" } }
END
start containerd --config containerd.toml

token=$(openssl rand -hex 16)
echo "$token,test,1,system:masters" >tokens.csv
openssl ecparam -genkey -name prime256v1 -noout -out accounts.key
start etcd --data-dir etcd-data --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" --cert-dir certificates \
	--service-cluster-ip-range 10.96.0.0/24 --token-auth-file tokens.csv --authorization-mode RBAC \
	--service-account-issuer "https://$address:6443" --service-account-key-file accounts.key \
	--service-account-signing-key-file accounts.key --kubelet-preferred-address-types InternalIP
(umask 077 && cat >kubeconfig) <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
users: [{name: test, user: {token: "$token"}}]
clusters: [{name: test, cluster: {server: "https://$address:6443", certificate-authority: certificates/apiserver.crt}}]
END
retry ctr version
for image in images/*.tar; do ctr --namespace k8s.io images import "$image"; done
retry kubectl get --raw /readyz

cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# These keep the kubelet's hands off the host.
protectKernelDefaults: true
cgroupsPerQOS: false
enforceNodeAllocatable: []
makeIPTablesUtilChains: false
oomScoreAdj: 0
volumePluginDir: $work/volume-plugins
# The host's disk and memory may be as full as they like.
evictionHard: {memory.available: 1Mi}
failSwapOn: false
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
END
cat >Corefile <<END
.:53 {
  bind $address
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG test
  }
  template ANY ANY svc {
    rcode NXDOMAIN
  }
}
END
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
	--root-ca-file certificates/apiserver.crt --service-account-private-key-file accounts.key \
	--flex-volume-plugin-dir "$work/volume-plugins" --pvclaimbinder-sync-period 1s
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
# Pods outlive the kubelet, which a real node's service manager restarts when it fails.
supervise kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip "$address"
start kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --masquerade-all --oom-score-adj 0 \
	--conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
start coredns -conf Corefile
retry kubectl wait --for condition=Ready node/node
retry kubectl get serviceaccount default
echo "ready node=$address"
# As the first process, this shell reaps the orphans while it waits.
wait
