//! What tokens, and clients without credentials, can do according to security.md.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cluster::deployment::{self, as_root, refused};
use crate::cluster::ledger::Ledger;
use crate::network::CLIENT;

pub(crate) const CASES: &[Case] = &[
    Case::full("security-revocation", revocation),
    Case::full("security-joining", joining),
    Case::full("security-exposure", exposure),
    Case::full("security-defaults", defaults),
    Case::full("security-anonymous-log", anonymous_log),
    Case::full("security-failsafe", failsafe),
];

/// A revocation outlasts an older copy of its key, and `primacy remove`.
pub(super) fn revocation(cluster: &Cluster) -> Result<()> {
    let (_, [a, b]) = start(cluster, false)?;
    let forget = || deployment::etcdctl(&a, &["del", "/service/main/primacy/tokens"])?.checked();
    let first = deployment::token(&a)?;
    as_root(cluster, &b, &["token", "--revoke"])?.checked()?;
    let second = deployment::token(&a)?;
    ensure!((offer(&a, &first)?, offer(&a, &second)?) == (403, 200));
    forget()?;
    b.cli(&["token", "--revoke"])?.checked()?;
    ensure!(offer(&a, &second)? == 403, "a revocation after the loss of the key had no effect");
    let saved = |node: &Node| node.sh("test -O tls/token-generation && cat tls/token-generation");
    wait_until("both members have the revocation", TIMEOUT, || Ok(saved(&a)? == saved(&b)?))?;

    [&b, &a].into_iter().try_for_each(Node::stop)?;
    wait_until("the keys are removed", TIMEOUT, || {
        a.cli(&["remove", "--confirm", "main"])?.checked().map(|_| true)
    })?;
    a.start()?;
    a.wait_ok("/patroni")?;
    ensure!(
        (offer(&a, &first)?, offer(&a, &second)?) == (403, 403),
        "`primacy remove` has undone a revocation"
    );
    ensure!(offer(&a, &deployment::token(&a)?)? == 200);
    Ok(())
}

/// The printed command has no token, a witness gets no password that it does not need, and a refused handshake is explained.
pub(super) fn joining(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = start(cluster, false)?;
    let [_, witness, c] = cluster.nodes();
    let pooler = json!({"hosts": ["127.0.0.1:6432"], "username": "admin", "password": "CANARY"});
    a.configure(json!({"primacy": {"pgbouncer": pooler}}));
    let printed = a.cli(&["token"])?.checked()?;
    let (_, words) =
        printed.lines().find_map(|line| line.split_once("sudo primacy ")).context("no command")?;
    ensure!(!words.contains("primacy1."), "the command line has the token");
    let token = printed.split_whitespace().last().context("no token")?;
    witness.sh(&format!("echo {token} | {} {words} --witness --dir witness", witness.program()))?;
    witness.sh("grep -q witness witness/primacy.yml && ! grep CANARY witness/primacy.yml")?;
    a.wait_log("sent the CA's key")?;

    a.configure(
        json!({"primacy": {"pgbouncer": null}, "restapi": {"authentication": {"password": "changed"}}}),
    );
    refused(a.cli(&["reload"])?, "systemctl reload primacy")?;
    a.configure(json!({"restapi": {"verify_client": "required"}}));
    a.stop()?;
    a.start()?;
    wait_until("the refusal is explained", TIMEOUT, || {
        refused(deployment::join(&c, &a, &[])?, "verify_client: required").map(|()| true)
    })
}

/// Secrets in the dynamic configuration, and a CA that also issues the certificates of applications.
pub(super) fn exposure(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = start(cluster, false)?;
    let ldap =
        "hostssl all nobody all ldap ldapserver=127.0.0.1 ldapbasedn=x ldapbinddn=x ldapbindpasswd=CANARY";
    let parameters = json!({"archive_mode": "on", "archive_command": "KEY=CANARY false %p"});
    let change = json!({"postgresql": {"pg_hba": ["local all all peer", ldap], "parameters": parameters}});
    ensure!(a.rest("PATCH", "/config", change)?.code == 200);
    wait_until("the archive command has failed", TIMEOUT, || {
        a.cli(&["restart", "--pending", "--force"])?;
        Ok(a.sql("SELECT failed_count > 0 FROM pg_stat_archiver, txid_current(), pg_switch_wal()")? == "t")
    })?;
    for path in
        "/config /patroni /cluster /history /metrics /ui/state /routing /failsafe /join /events?follow=false"
            .split(' ')
    {
        let (code, text) = request(&a, path, &[])?;
        ensure!(code == 200 && !text.contains("CANARY"), "{path}: {code} {text}");
    }
    ensure!(a.rest("PUT", "/config", serde_json::from_str(&request(&a, "/config", &[])?.1)?)?.code == 400);
    ensure!(a.get("/config")?.text.matches("CANARY").count() == 2);

    let findings = || {
        let report = a.cli(&["doctor"])?.text;
        anyhow::Ok(["looks like a secret", "ssl_ca_file"].map(|finding| report.contains(finding)))
    };
    ensure!(findings()? == [false; 2]);
    a.sh("cp tls/ca.crt clients.crt")?;
    a.configure(json!({"restapi": {"mask_config": false}, "postgresql": {"parameters": {"ssl_ca_file": a.home().join("clients.crt")}}}));
    a.cli(&["reload"])?.checked()?;
    ensure!(request(&a, "/config", &[])?.1.contains("CANARY"), "mask_config: false has no effect");
    ensure!(findings()? == [true; 2], "{}", a.cli(&["doctor"])?.text);
    a.wait_log("looks like a secret")
}

/// In a new cluster, neither the clients of a proxy nor the certificates of the applications' CA get a member's access.
pub(super) fn defaults(cluster: &Cluster) -> Result<()> {
    const KEY: &str = "primacy.require_proxy_source";
    let (_, [a, b]) = start(cluster, false)?;
    a.sh("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=app -keyout app.key -out app.crt")?;
    a.configure(json!({"postgresql": {"parameters": {"ssl_ca_file": a.home().join("app.crt")}}}));
    a.cli(&["reload", "h1"])?.checked()?;
    deployment::etcdctl(&a, &["get", "/lab"])?.checked()?;
    ensure!(!deployment::etcdctl(&a, &["--cert=app.crt", "--key=app.key", "get", "/lab"])?.success);

    let public = format!("{}:5000", b.host.address());
    let (program, file) = (b.program(), b.config_file());
    let validate = || b.try_run(&[&program, "validate", "--ignore-listen-port", &file]);
    refused(b.try_run(&["timeout", "10", &program, "proxy", &file, "--read-write", &public])?, KEY)?;
    for source in [None, Some(b.host.address())] {
        b.configure(json!({"proxy": {"read_write": public, "source_address": source}}));
        refused(validate()?, KEY)?;
        refused(b.cli(&["reload", "h2"])?, KEY)?;
    }
    b.configure(json!({"proxy": {"source_address": "127.0.0.9"}}));
    validate()?.checked()?;
    b.configure(json!({"proxy": {"source_address": null}, "primacy": {"require_proxy_source": false}}));
    b.cli(&["reload", "h2"])?.checked()?;
    b.wait_log("Set proxy.source_address")
}

/// Clients without credentials cannot fill the log, or keep an operator's request out of it.
pub(crate) fn anonymous_log(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = start(cluster, false)?;
    ensure!(request(&a, "/join?[1-500]", &["-d", "{"])?.0 == 400);
    a.sh("mv tls/ca.key tls/moved.key")?;
    ensure!(request(&a, "/join?[1-500]", &[])?.0 == 503);
    ensure!(a.rest("POST", "/switchover", json!({}))?.code == 400);
    a.wait_log("/switchover")?;
    let lines =
        ["handled a REST request", "could not serve a join"].map(|text| a.log().matches(text).count());
    ensure!(matches!(lines, [100..=201, 1..=2]), "{lines:?} lines were logged");
    Ok(())
}

/// With only an allowlist, which names no member, the leader gets grants and a client with the nonce does not.
pub(super) fn failsafe(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({"restapi": {"allowlist": ["127.0.0.200"], "authentication": null}}));
    cluster.dcs(json!({"ttl": 20}));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    let lease: Value = serde_json::from_str(&cluster.etcdctl(&[
        "get",
        "--print-value-only",
        "/service/lab/primacy/reign",
    ])?)?;
    let body = json!({"scope": "lab", "member": standby.name(), "epoch": lease["epoch"], "nonce": lease["nonce"], "ttl": 1, "end": 1});
    let url = format!("http://{}:8008/failsafe", standby.host.address());
    for sender in [&cluster.client(), &*primary] {
        let answer = sender.run(&["curl", "-sS", "--noproxy", "*", "-d", &body.to_string(), &url])?;
        ensure!(answer.contains("Access is denied"), "{answer}");
    }
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    wait_until("the standby gives a grant", TIMEOUT, || {
        Ok(primary.get("/patroni")?.body["promised_by"] == json!([standby.name()]))
    })?;
    primary.sql("CREATE TABLE t ()").map(drop)
}

/// A cluster made by `init` and `join`. The first host leads, and with `witness` the last one has no database.
pub(crate) fn start<const N: usize>(cluster: &Cluster, witness: bool) -> Result<(Ledger, [Node; N])> {
    let nodes = cluster.nodes::<N>();
    deployment::init(&nodes[0], &[])?.checked()?;
    // A busy machine must not cause the role changes that the cases look for.
    nodes[0].configure(json!({"bootstrap": {"dcs": {"ttl": 30}}}));
    nodes[0].start()?;
    nodes[0].wait_ok("/primary")?;
    let ledger = Ledger::create(cluster.client(), &nodes[0])?;
    for node in &nodes[1..] {
        let is_witness = witness && *node == nodes[N - 1];
        deployment::join(node, &nodes[0], if is_witness { &["--witness"] } else { &[] })?.checked()?;
        node.start()?;
        node.wait_ok(if is_witness { "/readiness" } else { "/quorum" })?;
    }
    deployment::wait_voters(&nodes[0], if N == 2 { 1 } else { N })?;
    Ok((ledger, nodes))
}

/// Sends a request with these options of curl, and otherwise without credentials.
pub(crate) fn request(node: &Node, path: &str, options: &[&str]) -> Result<(u16, String)> {
    let url = format!("https://{}:8008{path}", node.host.address());
    let text = node.run(
        &[&["curl", "-sS", "--noproxy", "*", "--cacert", "tls/ca.crt", "-w", "|%{http_code}", &url], options]
            .concat(),
    )?;
    let (body, code) = text.trim_end().rsplit_once('|').context("no status code")?;
    Ok((code.parse()?, body.to_owned()))
}

/// The status code of the first request of `primacy join`.
pub(crate) fn offer(node: &Node, token: &str) -> Result<u16> {
    let body = json!({"token": token, "name": "new", "address": "127.0.0.1:1", "witness": false, "replace": false, "claim": false});
    Ok(node.rest("POST", "/join", body)?.code)
}
