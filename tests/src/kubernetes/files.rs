//! The configuration files and the first objects of the lab's Kubernetes.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use crate::system::command::capture;

/// One key serves the API server, its clients and the tokens of service accounts.
const CERTIFICATES: &str = "
mkdir -m 700 pki && cd pki
key='-newkey rsa:2048 -nodes -days 30'
openssl req -x509 $key -subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.crt
openssl req -x509 $key -subj /O=system:masters/CN=admin -CA ca.crt -CAkey ca.key -keyout admin.key -out admin.crt \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:$0,IP:198.19.0.1";

/// Writes the files that all hosts share. `api` is the address of the API server.
pub(super) fn write_shared(lab: &Path, api: &str) -> Result<()> {
    let mut openssl = Command::new("sh");
    openssl.args(["-ec", CERTIFICATES, api]).current_dir(lab);
    capture(openssl)?;
    let pki = |name: &str| lab.join("pki").join(name);
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "lab",
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin"}}],
        "clusters": [{"name": "lab", "cluster": {"server": format!("https://{api}:6443"), "certificate-authority": pki("ca.crt")}}],
        "users": [{"name": "admin", "user": {"client-certificate": pki("admin.crt"), "client-key": pki("admin.key")}}],
    });
    fs::write(lab.join("kubeconfig"), kubeconfig.to_string())?;
    let proxy = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "nftables",
        "clientConnection": {"kubeconfig": lab.join("kubeconfig")},
        // It must change no setting of the real machine.
        "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
        "oomScoreAdj": 0,
    });
    Ok(fs::write(lab.join("kube-proxy.json"), proxy.to_string())?)
}

/// Writes the files of a node into `home`. Its cgroups have no controllers, so no limit of a pod is enforced.
pub(super) fn write_node(home: &Path, pod_network: &str) -> Result<()> {
    let containerd = format!(
        "version = 2\ndisabled_plugins = ['io.containerd.internal.v1.opt', 'io.containerd.snapshotter.v1.aufs']\n\
         [plugins.'io.containerd.grpc.v1.cri']\nsandbox_image = 'localhost/pause:1'\n\
         disable_cgroup = true\ndisable_apparmor = true\nrestrict_oom_score_adj = true\n\
         cni = {{ bin_dir = '/usr/lib/cni', conf_dir = '{}' }}\n",
        home.join("cni").display()
    );
    fs::write(home.join("containerd.toml"), containerd)?;
    let addresses = json!({
        "type": "host-local",
        "dataDir": home.join("addresses"),
        "ranges": [[{"subnet": pod_network}]],
        "routes": [{"dst": "0.0.0.0/0"}],
    });
    let network =
        json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]});
    fs::create_dir_all(home.join("cni"))?;
    fs::write(home.join("cni/pods.conflist"), network.to_string())?;
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": home.with_file_name("pki").join("ca.crt")}},
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "volumePluginDir": "/var/lib/plugins",
        "resolvConf": "",
        "cgroupsPerQOS": false,
        "enforceNodeAllocatable": [],
        "protectKernelDefaults": true,
        "makeIPTablesUtilChains": false,
        "failSwapOn": false,
        "oomScoreAdj": 0,
        "maxOpenFiles": rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum,
        "localStorageCapacityIsolation": false,
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"nodefs.available": "100Mi"},
    });
    Ok(fs::write(home.join("kubelet.json"), kubelet.to_string())?)
}

/// The default storage class, and the Node object that kube-proxy needs on the control plane.
pub(super) fn objects(api: &str) -> Vec<Value> {
    let class = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let control = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": "control"},
        "spec": {"unschedulable": true},
        "status": {"addresses": [{"type": "InternalIP", "address": api}]},
    });
    vec![class, control]
}

/// A volume of that class, in the directory `/var/lib/volumes/NAME` of `node`.
pub(super) fn volume(node: &str, name: &str) -> Value {
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": format!("{node}-{name}")},
        "spec": {
            "storageClassName": "local",
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "10Gi"},
            "local": {"path": format!("/var/lib/volumes/{name}")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        },
    })
}
