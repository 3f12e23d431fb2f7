//! Runs the Ansible role against the hosts, over SSH.

use std::fs;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::cluster::{MAIN, SECOND, SECOND_PORTS};
use super::hosts::Hosts;
use super::{units, upgrade};
use crate::system::command::capture;
use crate::system::paths;

pub(super) fn deploy(hosts: &Hosts) -> Result<String> {
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(hosts.directory.join("key"));
    capture(keygen)?;
    let key = fs::read_to_string(hosts.directory.join("key.pub"))?;
    hosts.each(|host| {
        host.sh_as_user(&format!("mkdir ~/.ssh; echo '{}' > ~/.ssh/authorized_keys", key.trim()))
    })?;
    let started = Instant::now();
    let output = play(hosts, "shared", json!({}), &[])?;
    MAIN.wait_streaming(hosts)?;
    let seconds = started.elapsed().as_secs_f64();
    units::guard_has_cgroup(hosts)?;
    ensure!(!output.contains("primacy join"), "the output shows the join command:\n{output}");
    Ok(format!("{seconds:.1} s including the installation"))
}

pub(super) fn repeat(hosts: &Hosts) -> Result<String> {
    let before = hosts.each(|host| MAIN.processes(host))?;
    let output = play(hosts, "shared", json!({}), &[])?;
    ensure!(output.matches("changed=0 ").count() == hosts.all.len(), "{output}");
    ensure!(hosts.each(|host| MAIN.processes(host))? == before, "a process was restarted");
    Ok("changed=0 on all hosts".to_owned())
}

pub(super) fn upgrade(hosts: &Hosts) -> Result<String> {
    upgrade::without_disturbance(hosts, || play(hosts, "shared/upgrade", json!({}), &[]).map(drop))?;
    Ok("no role change; PostgreSQL and etcd were not restarted".to_owned())
}

/// A play that is limited to a new host must join the existing cluster, and must not create one.
pub(super) fn add_witness(hosts: &Hosts) -> Result<String> {
    let variables = json!({
        "primacy_scope": SECOND.scope,
        "primacy_config_file": SECOND.config,
        "primacy_init_options": SECOND_PORTS.split(' ').collect::<Vec<_>>(),
        "primacy_witness": "{{ inventory_hostname == 'db3' }}",
    });
    let limited = |limit| play(hosts, "shared/upgrade", variables.clone(), &["--limit", limit]);
    let refusal = limited("db3").err().context("a witness alone created a cluster")?;
    ensure!(refusal.to_string().contains("No member was found"), "{refusal:#}");
    limited("db1,db2")?;
    limited("db3")?;
    let [first, second, witness] = &hosts.all;
    SECOND.wait_streaming_among(&[first, second])?;
    witness.sh(&format!(
        "systemctl is-active {}; test ! -e /var/lib/primacy/{}/data",
        SECOND.unit, SECOND.scope
    ))?;
    let members = first.sh(&format!("primacy etcd status -c {}", SECOND.config))?;
    ensure!(hosts.all.iter().all(|host| members.contains(&host.name)), "{members}");
    Ok("with --limit".to_owned())
}

/// Runs the example playbook with the example inventory and the .deb in `directory`, and returns its output.
fn play(hosts: &Hosts, directory: &str, mut variables: Value, arguments: &[&str]) -> Result<String> {
    let mut files = fs::read_dir(hosts.directory.join(directory))?.flatten().map(|entry| entry.path());
    let package = files.find(|path| path.extension().is_some_and(|extension| extension == "deb"));
    variables["primacy_package"] = json!(package.context("no .deb")?);
    let ssh = format!(
        "-F /dev/null -o IdentitiesOnly=yes -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile={} \
         -o ControlMaster=auto -o ControlPersist=10",
        hosts.directory.join("known_hosts").display()
    );
    let mut command = hosts.client("ansible-playbook");
    command.current_dir(paths::repository().join("agent/packaging/ansible"));
    command.args(["--inventory=inventory.example.yml", "playbook.yml", "--user=admin", "--private-key"]);
    command.arg(hosts.directory.join("key")).arg("--extra-vars").arg(variables.to_string()).args(arguments);
    command.env("ANSIBLE_HOME", hosts.directory.join("ansible")).env("ANSIBLE_SSH_ARGS", ssh);
    command.envs([("ANSIBLE_PIPELINING", "1"), ("ANSIBLE_NOCOLOR", "1"), ("LC_ALL", "C.UTF-8")]);
    capture(command)
}
