//! Backups in a cluster whose REST API has no authentication.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::fixture::{Copy, Repository, types};
use crate::cases::harness::{Cluster, Node};
use crate::network::Rule;

/// Sends each kind of request without credentials. One of them names a program, as pgBackRest's SSH client.
fn check_closed(node: &Node, repository: &Repository) -> Result<()> {
    let program =
        node.sh(r#"printf '#!/bin/sh\ntouch "$0.ran"\n' >program; chmod 755 program; realpath program"#)?;
    let options = json!({"repo1-host": "localhost", "cmd-ssh": program});
    let section = json!({"repository": repository.location, "options": options});
    let setup = json!({"setup": ["lead", {"section": section, "secrets": {}, "probe": "x"}]});
    let requests: [Value; 3] = [setup, json!({"mark": "anonymous"}), json!("list")];
    for request in requests {
        let response = node.rest("POST", "/backup", request.clone())?;
        ensure!(!node.home().join("program.ran").exists(), "{node:?} has run the program of {request}");
        ensure!(response.code == 403, "{node:?} answers {request} with {}: {}", response.code, response.text);
    }
    Ok(())
}

/// Anonymous requests are refused, and the commands work.
pub(super) fn commands(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.start()?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&b, &[])?.checked()?;
    let primary = cluster.wait_healthy()?;
    let standby = [&a, &b].into_iter().find(|node| **node != primary).context("no standby")?;
    ensure!(types(standby)? == "full", "the backups are {}", types(standby)?);

    // The copy has this commit only if the primary has completed its WAL segment on request.
    primary.sql("CREATE TABLE orders AS SELECT 7 AS id")?;
    let copy = Copy::restore(standby, &["latest"])?;
    ensure!(copy.sql("TABLE orders")? == "7", "the copy lacks the last commit");
    copy.discard()?;
    for node in [&a, &b] {
        ensure!(!node.log().contains("refused a REST request"), "{node:?} has refused a command's request");
        check_closed(node, &repository)?;
    }
    Ok(())
}

/// The route is closed in a cluster without backups, and a member lists its backups without the store.
pub(crate) fn without_store(cluster: &Cluster) -> Result<()> {
    let [a] = cluster.start()?;
    let repository = Repository::directory(cluster)?;
    check_closed(&a, &repository)?;
    repository.set_up(&a, &[])?.checked()?;
    a.cli(&["backup", "verify"])?.checked()?;
    cluster.lab().set_rules(Rule::isolate(a.host))?;
    ensure!(!a.cli(&["show-config"])?.success, "the store still answers");
    ensure!(types(&a)? == "full", "the backups are {}", types(&a)?);
    Ok(())
}
