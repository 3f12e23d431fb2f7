//! The settings of the store, whichever it is.

use super::managed_etcd::ManagedEtcd;
use primacy_tls::{Client, Files, Secret};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// How to connect to the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreSettings {
    /// Which store it is, with the settings that only it has.
    pub kind: StoreKind,
    /// The store's members, as `host:port`.
    pub endpoints: Vec<String>,
    /// Whether to ask the store for further members. It is false behind a proxy.
    pub discover_members: bool,
    /// The TLS client; `None` for unencrypted connections.
    pub tls: Option<Client>,
    /// The credentials, if the store requires authentication.
    pub user: Option<StoreUser>,
    /// Whether the section is `etcd` instead of `etcd3`, so that Patroni would keep this cluster in the v2 keyspace.
    pub patroni_uses_v2: bool,
    /// The TLS client for the v2 API, which uses HTTP/1.1.
    pub v2_tls: Option<Client>,
    /// The files of `tls`.
    pub tls_files: Option<Files>,
    /// The etcd member that the agent runs on this host, if any.
    pub managed: Option<ManagedEtcd>,
    /// The DNS records that name further members. `endpoints` may then be empty.
    pub srv: Option<Srv>,
}

/// The DNS SRV records of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Srv {
    /// The domain below which the records are.
    pub domain: String,
    /// The suffix of the service name, without its hyphen.
    pub suffix: Option<String>,
    /// Whether the members use TLS; `None` if the records decide.
    pub tls: Option<bool>,
    /// The certificate files in case they do.
    pub files: Files,
}

/// A user of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreUser {
    /// The user name.
    pub name: String,
    /// The password, hidden from debug output.
    pub password: Secret,
}

/// The supported stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StoreKind {
    /// External or managed etcd.
    #[default]
    Etcd,
    /// Consul, through one of its agents.
    Consul(Consul),
    /// ZooKeeper.
    ZooKeeper(ZooKeeper),
    /// The Kubernetes API.
    Kubernetes(Box<Kubernetes>),
}

/// The settings that only Consul has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consul {
    /// The ACL token.
    pub token: Option<Secret>,
    /// The datacenter, unless it is that of Consul's agent.
    pub datacenter: Option<String>,
    /// The member's service, if it is to be registered.
    pub service: Option<ConsulService>,
}

/// How a member is registered as a Consul service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsulService {
    /// The tags besides those of its role.
    pub tags: Vec<String>,
    /// The interval of the HTTP check.
    pub check_interval: Duration,
    /// The name that the check expects in the REST API's certificate.
    pub check_server_name: Option<String>,
}

/// The settings that only ZooKeeper has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZooKeeper {
    /// The path below which all nodes are; empty for the root.
    pub chroot: String,
    /// Whether a server's certificate must have its name.
    pub verifies_names: bool,
    /// The credentials, by authentication scheme.
    pub credentials: Vec<(String, Secret)>,
    /// The ACL of new nodes: scheme, identity and permissions. If it is empty, everybody has all permissions.
    pub acl: Vec<(String, String, Vec<Permission>)>,
}

/// What an entry of a ZooKeeper ACL allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Permission {
    Read,
    Write,
    Create,
    Delete,
    Admin,
    All,
}

/// The settings that only Kubernetes has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kubernetes {
    /// The namespace of the pods and of the cluster's objects.
    pub namespace: String,
    /// The name of the ConfigMap with the cluster's keys.
    pub object: String,
    /// The labels of the objects that the agent creates.
    pub labels: BTreeMap<String, String>,
    /// The labels of this member's pod.
    pub roles: RoleLabels,
    /// What this member writes into the EndpointSlice when it leads; `None` without `use_endpoints`.
    pub endpoint: Option<ServiceEndpoint>,
    /// The CA of the API server, unless it is the service account's.
    pub cacert: Option<PathBuf>,
    /// The file to use instead of the service account.
    pub kubeconfig: Option<PathBuf>,
    /// The label of the pod's node that names the site of a member without one.
    pub site_label: Option<String>,
    /// The context in a kubeconfig file, unless it is the current one.
    pub context: Option<String>,
}

/// The labels that show a member's role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleLabels {
    /// The name of the label, which has one of the next three values.
    pub name: String,
    pub leader: String,
    pub follower: String,
    pub standby_leader: String,
    /// The name of a second label, whose values are `primary` and `replica`.
    pub temporary_name: Option<String>,
    /// The labels while the data directory is being created.
    pub bootstrap: BTreeMap<String, String>,
}

/// A pod as the endpoint of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceEndpoint {
    pub address: IpAddr,
    pub ports: Vec<ServicePort>,
}

/// A TCP port of a pod, with the name that it has in the Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    pub name: String,
    pub number: u16,
}

impl StoreSettings {
    /// The name of the store, for messages.
    pub fn name(&self) -> &'static str {
        match self.kind {
            StoreKind::Etcd => "etcd",
            StoreKind::Consul(_) => "Consul",
            StoreKind::ZooKeeper(_) => "ZooKeeper",
            StoreKind::Kubernetes(_) => "Kubernetes",
        }
    }

    /// The name of its section in the file.
    pub fn section(&self) -> &'static str {
        match self.kind {
            StoreKind::Etcd => "etcd3",
            StoreKind::Consul(_) => "consul",
            StoreKind::ZooKeeper(_) => "zookeeper",
            StoreKind::Kubernetes(_) => "kubernetes",
        }
    }

    /// Whether the store is etcd.
    pub fn is_etcd(&self) -> bool {
        self.kind == StoreKind::Etcd
    }

    /// The command that deletes `key` in this store.
    pub fn delete_command(&self, key: &str) -> String {
        match &self.kind {
            StoreKind::Etcd => format!("etcdctl del {key}"),
            StoreKind::Consul(_) => format!("consul kv delete {}", key.trim_start_matches('/')),
            StoreKind::ZooKeeper(zookeeper) => format!("zkCli.sh deleteall {}{key}", zookeeper.chroot),
            // The ConfigMap has other keys too, but a rebuilt store gets those from the members.
            StoreKind::Kubernetes(it) => {
                format!("kubectl delete -n {} configmap {}", it.namespace, it.object)
            }
        }
    }

    /// These settings, with those of `new` that a reload can change.
    pub fn reloaded(&self, new: &StoreSettings) -> StoreSettings {
        let mut settings = self.clone();
        if let (StoreKind::Consul(consul), StoreKind::Consul(new)) = (&mut settings.kind, &new.kind) {
            consul.token = new.token.clone();
            consul.service = new.service.clone();
        }
        settings
    }
}
