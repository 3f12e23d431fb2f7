# shellcheck shell=sh
# PID 1 of a Kubernetes host, in its own mount, PID, UTS, IPC, cgroup and network namespaces.
# Arguments: the lab's directory, the host's name and its address.
set -eu
lab=$1 name=$2 address=$3
home=$lab/$name pki=$lab/pki

hostname "$name"
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs /run
mount --bind "$home/lib" /var/lib
mount --bind "$home/log" /var/log

# Only the network's sysctls belong to this host. The kubelet would change some others, and is shown files with its values.
for path in /proc/sys /proc/sys/net; do mount --bind $path $path; done
mount -o remount,bind,ro /proc/sys
mount -o remount,bind,ro /sys
pretend() {
    file=$(mktemp -p /run)
    echo "$2" > "$file"
    mount --bind "$file" "/proc/sys/$1"
}
pretend vm/overcommit_memory 1
pretend vm/panic_on_oom 0
pretend kernel/panic 10
pretend kernel/panic_on_oops 1
pretend kernel/keys/root_maxkeys 1000000
pretend kernel/keys/root_maxbytes 25000000
mount --make-rshared /
mkdir /sys/fs/cgroup/services
echo 1 > /sys/fs/cgroup/services/cgroup.procs

# Runs a program in the background, and again whenever it exits, except while the file PROGRAM.stopped exists.
service() {
    while sleep 0.2; do
        [ -e "$home/$1.stopped" ] || "$@" >> "/var/log/$1.log" 2>&1 || sleep 1
    done &
}

if [ "$name" = control ]; then
    service etcd --data-dir /var/lib/etcd
    service kube-apiserver --etcd-servers=http://localhost:2379 --advertise-address="$address" \
        --service-cluster-ip-range=198.19.0.0/24 --authorization-mode=RBAC --client-ca-file="$pki/ca.crt" \
        --tls-cert-file="$pki/admin.crt" --tls-private-key-file="$pki/admin.key" \
        --kubelet-client-certificate="$pki/admin.crt" --kubelet-client-key="$pki/admin.key" \
        --kubelet-preferred-address-types=InternalIP --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file="$pki/admin.key" --service-account-signing-key-file="$pki/admin.key"
    service kube-controller-manager --kubeconfig="$lab/kubeconfig" --leader-elect=false --secure-port=0 \
        --root-ca-file="$pki/ca.crt" --service-account-private-key-file="$pki/admin.key" \
        --flex-volume-plugin-dir=/var/lib/plugins
    service kube-scheduler --kubeconfig="$lab/kubeconfig" --leader-elect=false --secure-port=0
else
    service containerd --config="$home/containerd.toml"
    service kubelet --config="$home/kubelet.json" --kubeconfig="$lab/kubeconfig" --node-ip="$address"
fi
service kube-proxy --config="$lab/kube-proxy.json"
exec catatonit -P
