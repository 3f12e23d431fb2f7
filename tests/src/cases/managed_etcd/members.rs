//! Cases in which a member of a managed etcd cannot join or is down.

use std::fs;
use std::net::TcpListener;

use anyhow::{Result, ensure};
use serde_json::json;

use super::operation::manage;
use crate::cases::harness::{Case, Cluster, Signal, TIMEOUT, Target, wait_until};
use crate::client::Etcd;

pub(crate) const CASES: &[Case] = &[
    Case::full("managed-etcd-join-conflicts", join_conflicts),
    Case::full("managed-etcd-join-interrupted", join_interrupted),
    Case::full("managed-etcd-local-member-down", local_member_down),
];

/// With no etcd member to spare, a busy machine could otherwise let the lease expire.
const TTL_SECONDS: u64 = 20;

fn join_conflicts(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({}))?;
    let [first] = cluster.start()?;
    let [_, second] = cluster.nodes();
    let is_alone = || Ok::<_, anyhow::Error>(etcd.member_names(first.host)? == [first.name()]);

    let own_name = second.name();
    second.configure(json!({ "name": first.name() }));
    second.start()?;
    second.wait_log("has the same name")?;
    second.crash()?;
    second.configure(json!({ "name": own_name }));
    ensure!(is_alone()?);

    let on_second = Etcd {
        namespace: cluster.lab().namespace(second.host)?,
        http: Default::default(),
        ..cluster.etcd().clone()
    };
    let other_program = on_second.block_on(async { TcpListener::bind("0.0.0.0:2380") })??;
    second.start()?;
    second.wait_log("primacy.etcd.peer_port")?;
    ensure!(is_alone()?);

    drop(other_program);
    assert_eq!(cluster.wait_healthy()?, first);
    wait_until("the second member", TIMEOUT, || {
        Ok(etcd.member_names(first.host)? == [first.name(), second.name()])
    })
}

/// The third host is lost, with all its files, between its addition and the first start of its etcd.
fn join_interrupted(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": TTL_SECONDS }));
    let etcd = manage(cluster, json!({}))?;
    let [first, _] = cluster.start()?;
    let [.., third] = cluster.nodes::<3>();
    let files = cluster.lab().managed_etcd(third.host);
    // Only the start as a member fails, not the agent's trial before it.
    let fails = "#!/bin/sh\ncase \"$*\" in *state=existing*) exit 1; esac\n";
    let script = files.section()["bin"].as_str().unwrap_or_default().to_owned();
    fs::write(&script, format!("{fails}{}", fs::read_to_string(&script)?))?;
    third.start()?;
    third.wait_log("etcd exited with code 1")?;
    third.crash()?;
    assert_eq!(etcd.member_names(first.host)?.len(), 3);
    etcd.put(first.host, "/probe", b"x")?;

    files.wipe()?;
    third.start()?;
    etcd.wait_until_complete()?;
    assert_eq!(cluster.wait_healthy()?, first);
    Ok(())
}

/// The first host's file names only its own member, as after `primacy init`.
fn local_member_down(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": TTL_SECONDS }));
    let etcd = manage(cluster, json!({}))?;
    let [first] = cluster.nodes();
    cluster.configure(json!({ "etcd3": { "hosts": [format!("{}:2379", first.host.address())] } }));
    let [first, second, _] = cluster.start()?;
    etcd.wait_until_complete()?;
    wait_until("the agent knows all members", TIMEOUT, || {
        Ok(first
            .get("/metrics")?
            .text
            .lines()
            .any(|it| it.starts_with("primacy_etcd_voters") && it.ends_with(" 3")))
    })?;
    cluster.lab().managed_etcd(first.host).set_startable(false)?;
    first.signal(&[Target::Etcd], Signal::Kill)?;
    first.wait_log("etcd exited with code 1")?;
    cluster.switchover(&first, &second)?;

    first.stop()?;
    let status = first.cli(&["etcd", "status"])?;
    ensure!(status.success && status.text.contains("unreachable"), "{}", status.text);
    first.start()?;
    assert_eq!(cluster.wait_healthy()?, second);
    cluster.switchover(&second, &first)?;
    ensure!(first.processes()?.etcd.is_none());
    Ok(())
}
