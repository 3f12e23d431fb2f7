//! Creates the members of a lab with `primacy init` and `primacy join`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::shell::{Shell, wait_for};
use crate::host::managed_etcd::ManagedEtcd;
use crate::network::{Host, NODES, SUBNET};
use crate::system::paths;

/// Seconds within which the first member must admit another.
const TIMEOUT: u64 = 120;

/// Replaces the host's `agent.yml` by a link to a generated file, unless that has been done. The first host's agent must have
/// been started before the others join.
pub(super) fn member(lab: &str, host: Host) -> Result<()> {
    let (root, shell) = (paths::lab_dir(lab), Shell::new(lab, host));
    let (file, generated) = (root.join(format!("{host}/agent.yml")), shell.home().join("primacy.yml"));
    if file.is_symlink() {
        return Ok(());
    }
    let [program, home, etcd] =
        [root.join("bin/primacy"), shell.home(), ManagedEtcd::new(&root, host).program()]
            .map(|path| path.display().to_string());
    let set_up = |words: &[&str]| {
        shell.run(&[&[program.as_str()], words, &["--dir", &home, "--etcd-bin", &etcd]].concat())
    };
    if host == NODES[0] {
        set_up(&["init", "--scope", "lab"])?;
        copy_credentials(lab)?;
    } else {
        wait_for(&format!("{host} joins"), TIMEOUT, || {
            let output =
                Shell::new(lab, NODES[0]).run(&[&program, "token", "-o", "json", "-c", "primacy.yml"])?;
            let object: Value = serde_json::from_str(&output[output.find('{').context("no JSON")?..])?;
            set_up(&["join", &NODES[0].address(), "--token", object["token"].as_str().context("no token")?])
                .map(Some)
        })?;
    }
    fs::write(&generated, format!("{:#}\n", with_lab_settings(read(&generated)?, &read(&file)?)))?;
    fs::remove_file(&file)?;
    Ok(std::os::unix::fs::symlink(generated, file)?)
}

/// Gives the clients their own copies of the first member's credentials, because faults move and delete its files.
pub(crate) fn copy_credentials(lab: &str) -> Result<()> {
    let (root, home) = (paths::lab_dir(lab), Shell::new(lab, NODES[0]).home());
    for name in ["member.crt", "member.key"] {
        fs::copy(home.join("tls").join(name), root.join(name))?;
    }
    let password = match home.join("tls/passwords.json") {
        rotated if rotated.exists() => read(&rotated)?["rest"].take(),
        _ => read(&home.join("primacy.yml"))?["restapi"]["authentication"]["password"].take(),
    };
    Ok(fs::write(root.join("rest-password"), password.as_str().context("no REST password")?)?)
}

fn read(file: &Path) -> Result<Value> {
    serde_saphyr::from_str(&fs::read_to_string(file)?).with_context(|| format!("parse {}", file.display()))
}

/// Adds the parameters and `--set` values of the lab's own file, and admits the lab's and the benchmarks' clients without a password.
fn with_lab_settings(mut generated: Value, lab: &Value) -> Value {
    for (outer, inner) in [
        ("postgresql", "parameters"),
        ("postgresql", "recovery_conf"),
        ("bootstrap", "dcs"),
        ("primacy", "pgbouncer"),
    ] {
        for (key, value) in
            lab[outer][inner].as_object().into_iter().flatten().filter(|(_, value)| !value.is_object())
        {
            generated[outer][inner][key] = value.clone();
        }
    }
    for (key, value) in lab["bootstrap"]["dcs"]["primacy"].as_object().into_iter().flatten() {
        generated["bootstrap"]["dcs"]["primacy"][key] = value.clone();
    }
    // The hosts share the machine's memory. Released agents do not know `--no-sizing`.
    if let Some(section) = generated["postgresql"].as_object_mut() {
        section.remove("default_parameters");
    }
    if let Some(rules) = generated["bootstrap"]["dcs"]["postgresql"]["pg_hba"].as_array_mut() {
        rules.insert(0, json!(format!("host all postgres,bench {SUBNET} trust")));
    }
    generated
}
