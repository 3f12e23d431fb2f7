//! Configuration files with the keys and values of Patroni's samples, and of their usual variations, and the members that run them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::ctl::Member;
use crate::client::http::Response;
use crate::cluster::{Cluster, Node, TIMEOUT};
use crate::lab::Options;
use crate::lab::shell::{Job, retry};
use crate::network::{CLIENT, NODES, SUBNET};
use crate::system::postgres;

/// The member names. They contain a dash to test quoting.
pub(crate) const MEMBERS: [&str; 3] = ["pg-1", "pg-2", "pg-3"];

/// The password of all roles, with many characters that need quoting. It is ASCII because Patroni cannot
/// bootstrap otherwise.
pub(crate) const PASSWORD: &str = r#"hush: it's "$a" \ #%@/"#;

/// The port of the etcd that requires TLS. The other samples use the etcd of the cluster.
const TLS_ETCD_PORT: u16 = 23_790;

/// A variant of the sample configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sample {
    /// Asynchronous, with a password for REST.
    Plain,
    /// One self-signed certificate for etcd, REST, PostgreSQL and all their clients.
    Tls,
    /// `synchronous_mode: true`.
    Synchronous,
    /// `synchronous_mode: quorum`.
    Quorum,
}

impl Sample {
    /// All variants.
    pub(crate) const ALL: [Sample; 4] = [Sample::Plain, Sample::Tls, Sample::Synchronous, Sample::Quorum];

    /// Runs `work` on a new cluster whose nodes have the sample's files. No agent is started yet.
    pub(crate) fn run<T>(
        self,
        name: &str,
        options: &Options,
        work: impl FnOnce(&Members) -> Result<T>,
    ) -> Result<T> {
        Cluster::run(name, options, false, |cluster| {
            let _etcd = (self == Sample::Tls).then(|| start_etcd_with_tls(cluster)).transpose()?;
            let mut nodes = cluster.nodes();
            for (node, member) in nodes.iter_mut().zip(MEMBERS) {
                node.rest_port = port(node) + 3_000;
                node.replace_config(self.file(member, node, &cluster.client().home())?);
            }
            work(&Members { cluster, nodes })
        })
    }

    /// The configuration of a member. The certificate is in `directory`.
    fn file(self, member: &str, node: &Node, directory: &Path) -> Result<Value> {
        let [rest, postgres] =
            [node.rest_port, port(node)].map(|port| format!("{}:{port}", node.host.address()));
        let role = |name: &str| json!({"username": name, "password": PASSWORD});
        let mut file = json!({
            "scope": "batman",
            "name": member,
            "restapi": {"listen": rest, "connect_address": rest, "authentication": {"username": "u", "password": "p"}},
            "etcd3": {"host": format!("{}:2379", CLIENT.address())},
            "bootstrap": {
                "dcs": {
                    "ttl": 30, "loop_wait": 10, "retry_timeout": 10, "maximum_lag_on_failover": 1 << 20,
                    "postgresql": {
                        "use_pg_rewind": true,
                        "pg_hba": [format!("host replication replicator {SUBNET} md5"), "host all all 0.0.0.0/0 md5"],
                        "parameters": {"wal_level": "hot_standby", "wal_keep_segments": 8},
                    },
                },
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": postgres, "connect_address": postgres,
                "data_dir": format!("data/{member}"),
                "bin_dir": postgres::bin_dir()?,
                "pgpass": node.home().join("pgpass"),
                "authentication": {
                    "replication": role("replicator"), "superuser": role("postgres"), "rewind": role("rewind_user"),
                },
                "parameters": {"unix_socket_directories": ".."},
            },
            "tags": {"noloadbalance": false, "clonefrom": false, "nostream": false, "zone": "a"},
        });
        match self {
            Sample::Plain => {}
            Sample::Tls => encrypt(&mut file, directory),
            Sample::Synchronous => file["bootstrap"]["dcs"]["synchronous_mode"] = json!(true),
            Sample::Quorum => file["bootstrap"]["dcs"]["synchronous_mode"] = json!("quorum"),
        }
        Ok(file)
    }
}

fn encrypt(file: &mut Value, directory: &Path) {
    let (certificate, key) = (directory.join("one.crt"), directory.join("one.key"));
    file["etcd3"]["host"] = json!(format!("{}:{TLS_ETCD_PORT}", CLIENT.address()));
    file["ctl"] = json!({"cacert": certificate, "certfile": certificate, "keyfile": key});
    for (section, more) in [
        ("/restapi", json!({"cafile": certificate, "certfile": certificate, "keyfile": key})),
        ("/restapi", json!({"verify_client": "required", "allowlist_include_members": true})),
        ("/etcd3", json!({"protocol": "https", "cacert": certificate, "cert": certificate, "key": key})),
        ("/postgresql/parameters", json!({"ssl": "on", "ssl_cert_file": certificate, "ssl_key_file": key})),
        (
            "/postgresql/authentication/replication",
            json!({"sslmode": "verify-full", "sslrootcert": certificate}),
        ),
    ] {
        if let (Some(Value::Object(section)), Value::Object(more)) = (file.pointer_mut(section), more) {
            section.extend(more);
        }
    }
}

/// Creates the certificate in the client's home directory, and starts an etcd that requires it.
fn start_etcd_with_tls(cluster: &Cluster) -> Result<Job> {
    let names: Vec<_> =
        NODES.into_iter().chain([CLIENT]).map(|host| format!("IP:{}", host.address())).collect();
    cluster.client().sh(&format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /O=one -addext subjectAltName={} -keyout one.key -out one.crt",
        names.join(",")
    ))?;
    let url = format!("https://{}:{TLS_ETCD_PORT}", CLIENT.address());
    let command = format!(
        "etcd --data-dir etcd --listen-peer-urls http://127.0.0.1:23800 --listen-client-urls {url} --advertise-client-urls {url} \
         --client-cert-auth --trusted-ca-file one.crt --cert-file one.crt --key-file one.key"
    );
    cluster.client().spawn(&command.split(' ').collect::<Vec<_>>())
}

/// The PostgreSQL port of a member. Like the REST ports, these are neither the default nor equal.
pub(crate) fn port(node: &Node) -> u16 {
    15_430 + u16::from(node.host.0)
}

/// The data directory of a member. Its parent holds the Unix socket.
pub(crate) fn data_dir(node: &Node) -> PathBuf {
    node.data().join(node.name())
}

/// Sends a REST request to a member. `line` has the form `METHOD PATH [BODY]`.
pub(crate) fn request(node: &Node, line: &str) -> Result<Response> {
    let mut args = line.splitn(3, ' ');
    let (method, path) = args.next().zip(args.next()).context("expected METHOD PATH [BODY]")?;
    node.rest_text(method, path, args.next().map(str::to_owned))
}

/// The nodes of a cluster that has a sample's files, operated with Patroni's command lines.
pub(crate) struct Members<'a> {
    pub cluster: &'a Cluster,
    pub nodes: [Node; 3],
}

impl Members<'_> {
    /// Starts a member's agent with the configuration file as the only argument.
    pub(crate) fn start_agent(&self, node: &Node) -> Result<()> {
        node.install_command(&self.cluster.lab().agent().display().to_string())?;
        node.start_once()
    }

    /// Starts all agents at once, and returns the leader of the healthy cluster.
    pub(crate) fn start_agents(&self) -> Result<&Node> {
        self.nodes.iter().try_for_each(|node| self.start_agent(node))?;
        self.wait_for_all()
    }

    /// Runs a `primacy` command with patronictl's syntax, and returns its output.
    pub(crate) fn primacy(&self, node: &Node, args: &str) -> Result<String> {
        let program = [&self.cluster.lab().agent().display().to_string(), "-c", &node.config_file()];
        node.run(&program.into_iter().chain(args.split(' ')).collect::<Vec<_>>())
    }

    /// Waits until `list` shows a leader from which the others stream, and returns the leader.
    pub(crate) fn wait_for_all(&self) -> Result<&Node> {
        retry("a healthy cluster", TIMEOUT, || {
            let members: Vec<Member> =
                serde_json::from_str(&self.primacy(&self.nodes[0], "list batman -f json")?)?;
            let leader = members.iter().find(|one| one.role == "Leader" && one.state == "running");
            let leader =
                leader.and_then(|leader| self.nodes.iter().find(|node| node.name() == leader.member));
            let leader = leader.with_context(|| format!("no leader: {members:?}"))?;
            let followers =
                leader.query("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'")?.len();
            let listed = members.iter().filter(|one| one.state == "streaming").count();
            ensure!(
                listed == MEMBERS.len() - 1 && followers == listed,
                "not all standbys are streaming: {members:?}"
            );
            Ok(leader)
        })
    }

    /// All members, with `leader` first.
    pub(crate) fn beginning_with(&self, leader: &Node) -> [&Node; 3] {
        let mut nodes = self.nodes.each_ref();
        nodes.sort_by_key(|node| *node != leader);
        nodes
    }

    /// Waits until a query returns `expected` on every member.
    pub(crate) fn wait_for_result(&self, query: &str, expected: &str) -> Result<()> {
        self.nodes.iter().try_for_each(|node| {
            retry(&format!("`{query}` returns {expected} on {node:?}"), TIMEOUT, || {
                let found = node.value(query)?;
                ensure!(found == expected, "it returns {found}");
                Ok(())
            })
        })
    }
}
