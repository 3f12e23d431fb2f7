//! `primacy validate` fails whenever the agent would, also when root runs it, and changes nothing.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Cluster, Node, Output};
use crate::cluster::mounts::{as_root, try_as_root};

/// The results of `validate` for `postgres` and for root.
fn validate(node: &Node) -> Result<[Output; 2]> {
    let listing = || as_root(node, "find . -printf '%p %u %m\\n' | sort", &[]);
    let (before, program, file) = (listing()?, node.program(), node.config_file());
    let own = node.try_run(&[&program, "validate", &file])?;
    let root = try_as_root(node, "\"$1\" validate \"$2\"", &[program.as_ref(), file.as_ref()])?;
    ensure!(node.processes()?.agent.is_some() || listing()? == before, "validate has changed files");
    Ok([own, root])
}

fn expect_refusal(node: &Node, message: &str, stops_agent: bool) -> Result<()> {
    let mut outputs = Vec::from(validate(node)?);
    if stops_agent {
        outputs.push(node.spawn(&[&node.program(), "agent", &node.config_file()])?.wait(30)?);
    }
    for output in outputs {
        ensure!(!output.success && output.text.contains(message), "expected {message:?}: {}", output.text);
    }
    Ok(())
}

pub(super) fn validate_like_the_agent(cluster: &Cluster) -> Result<()> {
    let [a] = cluster.nodes();
    validate(&a)?.into_iter().try_for_each(|output| output.checked().map(drop))?;

    for (script, message) in [
        ("mkdir data", "is owned by user 0"),
        ("install -d -o postgres -m 0755 data; touch data/PG_VERSION", "has mode 0755"),
        ("chown root: .", "cannot read and write"),
        ("install -d -o postgres data.run; touch data.run/agent.lock", "cannot write"),
        ("install -d -o postgres data.run; echo '{' > data.run/primacy.json", "is corrupt"),
        ("echo '{\"version\": 99}' > data.mending", "version 99"),
        ("ln -s nowhere data", "dangling symbolic link"),
    ] {
        as_root(&a, script, &[])?;
        expect_refusal(&a, message, true)?;
        as_root(&a, "rm -rf data data.*; chown postgres: .", &[])?;
    }

    let original: Value = serde_json::from_str(&std::fs::read_to_string(a.config_file())?)?;
    for (section, patch, message, stops_agent) in [
        ("restapi", json!({ "listen": "192.0.2.99:8008" }), "could not listen on 192.0.2.99:8008", true),
        ("restapi", json!({ "certfile": "/nowhere.pem" }), "/nowhere.pem", true),
        ("etcd3", json!({ "protocol": "https", "cacert": "/nowhere.crt" }), "/nowhere.crt", true),
        ("primacy", json!({ "run_dir": "/etc/primacy.run" }), "primacy.run_dir: user", true),
        ("log", json!({ "dir": "/etc/primacy.log" }), "log.dir: user", false),
        (
            "postgresql",
            json!({ "pg_hba": ["host all all all scram"] }),
            "unknown authentication method",
            false,
        ),
        ("postgresql", json!({ "pg_hba": ["tcp all all all md5"] }), "unknown connection type", false),
        ("postgresql", json!({ "basebackup": [{ "waldir": "/etc/wal" }] }), "waldir: user", false),
        ("postgresql", json!({ "parameters": { "work_mem": "much" } }), "work_mem", false),
    ] {
        a.configure(json!({ section: patch }));
        expect_refusal(&a, message, stops_agent)?;
        a.configure(json!({ section: null }));
        a.configure(original.clone());
    }

    // The member's own agent and server may hold the ports, but those of another data directory may not.
    cluster.start::<1>()?;
    validate(&a)?.into_iter().try_for_each(|output| output.checked().map(drop))?;
    a.configure(json!({ "postgresql": { "data_dir": a.home().join("second") } }));
    expect_refusal(&a, "(restapi.listen): Address already in use", true)?;
    expect_refusal(&a, "(postgresql.listen): Address already in use", false)?;
    a.run(&[&a.program(), "validate", "--ignore-listen-port", &a.config_file()]).map(drop)
}
