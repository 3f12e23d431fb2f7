//! Cases for Patroni's keys that concern DNS, PostgreSQL's programs, credentials, the REST server and the log.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cluster::mounts::as_root;
use crate::network::CLIENT;
use crate::system::packages::{self, Requirement};
use crate::system::postgres;

pub(crate) const CASES: &[Case] = &[
    Case::full("etcd-srv", etcd_srv),
    Case::full("renamed-programs", renamed_programs),
    Case::full("encrypted-client-key", encrypted_client_key),
    Case::full("rest-and-log-keys", rest_and_log_keys),
];

/// Starts dnsmasq on the node's loopback interface, as its only name server. It replaces an earlier one.
fn serve_dns(node: &Node, records: &str) -> Result<()> {
    let script = format!(
        "if [ -e dns.pid ]; then kill -9 $(cat dns.pid); else
             # A shared mount would also replace the file outside the lab.
             [ $(findmnt -no PROPAGATION -T /etc/resolv.conf | tail -n 1) = private ]
             printf 'nameserver 127.0.0.1\\nsearch test\\n' > resolv.conf
             mount --bind resolv.conf /etc/resolv.conf
         fi
         for attempt in $(seq 50); do
             dnsmasq -C /dev/null --no-resolv --no-hosts --local=/test/ --listen-address=127.0.0.1 --bind-interfaces \
                 --pid-file=$PWD/dns.pid --host-record=etcd.lab.test,{} {records} && exit
             sleep 0.1
         done
         exit 1",
        CLIENT.address()
    );
    as_root(node, &script, &[]).map(drop)
}

fn etcd_srv(cluster: &Cluster) -> Result<()> {
    packages::install_for(&[Requirement { package: "dnsmasq-base", program: "dnsmasq" }])?;
    let [node] = cluster.nodes();
    node.configure(json!({ "etcd3": { "hosts": null, "srv": "lab.test", "srv_suffix": "pg" } }));
    serve_dns(&node, "")?;
    let missing = node.cli(&["list"])?.text;
    ensure!(missing.contains("_etcd-client-ssl-pg._tcp.lab.test"), "{missing}");

    serve_dns(&node, "--srv-host=_etcd-client-pg._tcp.lab.test,etcd.lab.test,2379")?;
    cluster.start::<1>()?;
    node.wait_log("found etcd in DNS")?;
    let saved = node.home().join("data.run/etcd-srv.json");
    wait_until("the endpoints are saved", TIMEOUT, || Ok(saved.exists()))?;

    // `lab` needs the search domain, and the response with 40 records needs TCP.
    fs::write(node.home().join("ctl.yml"), "{scope: lab, etcd3: {srv: lab}}")?;
    let closed = (1..40).map(|port| format!(" --srv-host=_etcd-client._tcp.lab.test,etcd.lab.test,{port},9"));
    let many =
        format!("--srv-host=_etcd-client._tcp.lab.test,etcd.lab.test,2379,1{}", closed.collect::<String>());
    for records in [many.as_str(), "--srv-host=_etcd-server._tcp.lab.test,etcd.lab.test,2380"] {
        serve_dns(&node, records)?;
        let config = node.run(&[&node.program(), "-c", "ctl.yml", "show-config"])?;
        ensure!(config.contains("ttl"), "{config}");
    }

    // The agent's own records are gone by now.
    node.stop()?;
    node.start()?;
    node.wait_ok("/primary")?;
    node.wait_log("continuing with the known endpoints")
}

/// A server with another name is fenced, stopped and rewound. No program in `bin_dir` is named `postgres`.
fn renamed_programs(cluster: &Cluster) -> Result<()> {
    let bin = postgres::bin_dir()?.display().to_string();
    for node in cluster.nodes::<2>() {
        node.sh(&format!(
            "mkdir -p pg/programs; ln -s {bin}/../lib {bin}/../share pg; cd pg/programs; ln -s {bin}/* .
             rm postgres; cp {bin}/postgres edb-postgres; mv initdb edb-initdb; mv pg_controldata edb-pg_controldata
             printf '#!/bin/sh\\necho \"$@\" >> %s/calls\\nexec {bin}/pg_rewind \"$@\"\\n' $HOME > wrapper; chmod +x wrapper"
        ))?;
        node.configure(json!({ "postgresql": {
            "bin_dir": node.home().join("pg/programs"),
            "bin_name": { "postgres": "edb-postgres", "initdb": "edb-initdb", "pg_controldata": "edb-pg_controldata",
                "pg_rewind": "wrapper", "pg_basebackup": "missing" },
            "rewind": ["debug", "no-such-option", "dry-run"],
        } }));
    }
    let [old, new] = cluster.start()?;
    old.wait_log("postgresql.bin_name.pg_basebackup: cannot read")?;
    cluster.wait_electable(&[&new])?;

    // Only the name of its executable tells the new guard that the server is PostgreSQL.
    old.signal(&[Target::Guard], Signal::Kill)?;
    old.supervise(false)?;
    old.signal(&[Target::Agent], Signal::Kill)?;
    new.wait_ok("/primary")?;
    new.sql("CREATE TABLE kept ()")?;
    old.start()?;
    ensure!(cluster.wait_healthy()? == new);
    old.wait_sql("SELECT count(*) FROM kept", "0")?;

    new.sql("CHECKPOINT")?;
    cluster.wait_electable(&[&old])?;
    new.sh(&format!(
        "kill -STOP {}",
        new.sql("SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")?
    ))?;
    new.sql("CREATE TABLE lost ()")?;
    new.crash()?;
    old.wait_ok("/primary")?;
    new.start()?;
    cluster.wait_healthy()?;
    ensure!(new.has_logged_event("rewound"), "{new:?} was not rewound");
    let calls = new.sh("grep -e --source-server calls")?;
    ensure!(calls.ends_with(" --debug") && !calls.contains("dry-run"), "{calls}");
    new.wait_log("option=--no-such-option")?;
    new.wait_log("servers diverged")
}

const KEY_PASSWORD: &str = "it's-a-secret";

/// Creates `NAME.crt` and `NAME.key`. The key is encrypted if there is a password.
fn self_signed(node: &Node, name: &str, password: Option<&str>) -> Result<()> {
    let protection = password.map_or("-nodes".to_owned(), |password| format!("-passout \"pass:{password}\""));
    node.sh(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 {protection} -subj /CN={name} \
         -keyout {name}.key -out {name}.crt; chmod 600 {name}.key"
    ))
    .map(drop)
}

fn encrypted_client_key(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.nodes();
    let file = |name: &str| primary.home().join(name);
    self_signed(&primary, "server", None)?;
    self_signed(&primary, "replicator", Some(KEY_PASSWORD))?;
    cluster.parameters(
        json!({ "ssl": "on", "ssl_cert_file": file("server.crt"), "ssl_key_file": file("server.key"),
        "ssl_ca_file": file("replicator.crt") }),
    );
    let login = json!({ "sslmode": "require", "sslnegotiation": "direct", "sslcert": file("replicator.crt"),
        "sslkey": file("replicator.key"), "sslpassword": KEY_PASSWORD });
    cluster.configure(
        json!({ "postgresql": { "krbsrvname": "pg", "authentication": { "replication": login } } }),
    );
    standby.configure(json!({ "postgresql": { "pgpass": standby.home().join("pgpass") } }));
    cluster.start::<2>()?;
    primary.wait_sql(
        "SELECT client_dn FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)",
        "/CN=replicator",
    )?;
    let conninfo = standby.sql("SHOW primary_conninfo")?;
    let has_option = standby.sql("SHOW server_version_num")?.parse::<u32>()? >= 170_000;
    ensure!(
        conninfo.contains("krbsrvname='pg'") && conninfo.contains("sslnegotiation") == has_option,
        "{conninfo}"
    );
    for text in [conninfo, standby.log(), standby.postgres_log()] {
        ensure!(!text.contains("a-secret"), "{text}");
    }
    let script = format!(
        "PGPASSFILE=pgpass psql -Xw 'host={} user=replicator replication=true' -c IDENTIFY_SYSTEM",
        primary.host.address()
    );
    wait_until("a script logs in with the password file", TIMEOUT, || standby.sh(&script).map(|_| true))
}

const RELOAD: &str = "kill -HUP $(cat data.run/agent.lock)";

fn rest_and_log_keys(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    node.configure(json!({
        "restapi": { "request_queue_size": 3000, "server_tokens": "ProductOnly" },
        "log": { "format": "%(asctime)s %(levelname)s: %(message)s", "dir": node.home(), "mode": "0640",
            "loggers": { "patroni.api": "LOUD" } },
    }));
    cluster.start::<1>()?;
    ensure!(node.sh("stat -c %a primacy.log")? == "640");
    let pattern = "^[0-9]{4}-[0-9]{2}-[0-9]{2} [0-9:]{8},[0-9]{3} (INFO|WARNING|ERROR): ";
    let others = node.try_run(&["grep", "-vE", pattern, "primacy.log"])?.text;
    ensure!(others.is_empty(), "{others}");
    node.sh("grep 'WARNING: log.loggers.patroni.api: expected' primacy.log")?;
    let socket = node.sh("ss -Hltn sport = 8008")?;
    ensure!(socket.split_whitespace().nth(2) == Some("3000"), "{socket}");

    self_signed(&node, "rest", None)?;
    let (allowed, refused) = ("ECDHE-ECDSA-AES256-GCM-SHA384", "ECDHE-ECDSA-AES128-GCM-SHA256");
    let request = |cipher: &str| {
        node.sh(&format!(
            "curl -ksSi --tls-max 1.2 --ciphers {cipher} https://{}:8008/primary",
            node.host.address()
        ))
    };
    let [certificate, key] = ["rest.crt", "rest.key"].map(|name| node.home().join(name));
    node.configure(json!({ "restapi": { "certfile": certificate, "keyfile": key } }));
    node.sh(RELOAD)?;
    wait_until("TLS is on", TIMEOUT, || request(refused).map(|_| true))?;
    node.configure(json!({ "restapi": { "ciphers": "HIGH:!AES128" } }));
    node.sh(RELOAD)?;
    wait_until("the suite is refused", TIMEOUT, || Ok(request(refused).is_err()))?;
    let response = request(allowed)?;
    ensure!(response.contains("server: Primacy\r"), "{response}");
    Ok(())
}
