//! Cases for clients of a cluster: the command line with patronictl's configuration, and vip-manager.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Output, Signal, TIMEOUT, Target, wait_until};
use crate::cluster::mounts::as_root;
use crate::network::CLIENT;
use crate::system::command::capture;
use crate::system::paths;

pub(crate) const CASES: &[Case] = &[
    Case::full("client-file", client_file),
    Case::full("list-without-etcd", list_without_etcd),
    Case::full("vip-manager", vip_manager),
];

/// Runs `primacy WORDS` on the client host, which has no member.
fn on_client(cluster: &Cluster, words: &str) -> Result<Output> {
    let program = cluster.nodes::<1>()[0].program();
    cluster.client().try_run(&[vec![program.as_str()], words.split(' ').collect()].concat())
}

fn write_default_file(cluster: &Cluster, scope: &str) -> Result<()> {
    let text = format!("{scope}etcd3:\n  hosts: {}:2379\n", CLIENT.address());
    cluster
        .client()
        .sh(&format!("mkdir -p .config/patroni; printf '{text}' > .config/patroni/patronictl.yaml"))
        .map(drop)
}

fn client_file(cluster: &Cluster) -> Result<()> {
    let [first, second] = cluster.start()?;
    let expect = |words: &str, success: bool, text: &str| {
        let output = on_client(cluster, words)?;
        ensure!(output.success == success && output.text.contains(text), "{words}: {}", output.text);
        anyhow::Ok(())
    };
    expect(&format!("-k -d etcd3://{}/service list lab", CLIENT.address()), true, "Leader")?;
    write_default_file(cluster, "")?;
    expect("list", false, "name the cluster after the command")?;
    expect("dsn lab", true, &first.host.address())?;
    write_default_file(cluster, "scope: lab\n")?;
    expect("list other", false, "no cluster \"other\"")?;
    for words in ["explain", "reinit --force", "rebuild-store --accept-loss", "events", "doctor", "adopt"] {
        expect(words, false, "this configuration describes none")?;
    }
    for words in [
        "topology",
        "history",
        "events --member h2",
        "etcd status",
        "pause",
        "resume",
        "reload",
        "flush switchover",
        "restart lab h2 --force",
        "edit-config --force -p work_mem=7MB",
        "query --command SELECT(1)",
    ] {
        expect(words, true, "")?;
    }
    second.wait_sql("SHOW work_mem", "7MB")?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&second])?;
    expect("switchover --candidate h2 --force", true, "")?;
    second.wait_ok("/primary")
}

fn list_without_etcd(cluster: &Cluster) -> Result<()> {
    let [first, second] = cluster.start()?;
    write_default_file(cluster, "scope: lab\n")?;
    cluster.wait_electable(&[&second])?;
    on_client(cluster, "list")?.checked()?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    let roles = |output: Output| {
        let text = output.checked()?;
        ensure!(text.contains("asking the agents instead"), "{text}");
        let rows: Vec<Value> = serde_json::from_str(text.lines().last().context("no output")?)?;
        Ok(rows.iter().map(|row| json!([row["Role"], row["State"], row["Source"]])).collect::<Value>())
    };
    let healthy = json!([["Leader", "running", "agent"], ["Replica", "streaming", "agent"]]);
    ensure!(roles(second.cli(&["list", "-o", "json"])?)? == healthy);
    ensure!(roles(on_client(cluster, "list -o json")?)? == healthy);
    cluster.client().sh("rm -r .cache/primacy")?;
    let output = on_client(cluster, "dsn")?;
    ensure!(!output.success && output.text.contains("--agent"), "{}", output.text);
    let seed = format!("--agent {}:8008", second.host.address());
    let dsn = on_client(cluster, &format!("dsn {seed}"))?.checked()?;
    ensure!(dsn.ends_with(&format!("host={} port=5432", first.host.address())), "{dsn}");

    // The standby still has the leader key in its cache.
    first.crash()?;
    let list = on_client(cluster, &format!("list {seed}"))?.checked()?;
    ensure!(
        list.contains("no answer") && list.contains("etcd is unreachable") && !list.contains("Leader"),
        "{list}"
    );
    let output = on_client(cluster, &format!("dsn {seed}"))?;
    ensure!(!output.success && output.text.contains("no member answers as the primary"), "{}", output.text);
    let dsn = on_client(cluster, &format!("dsn -r replica {seed}"))?.checked()?;
    ensure!(dsn.contains(&format!("host={} ", second.host.address())), "{dsn}");
    Ok(())
}

/// Unpacks vip-manager from Debian 13 into `target/tools`, because Debian 12 has only version 1.
fn fetch_vip_manager() -> Result<PathBuf> {
    const SCRIPT: &str = r#"mkdir -p lists/partial cache
        echo 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main' > sources.list
        set -- -o Dir::Etc::SourceList=$PWD/sources.list -o Dir::Etc::SourceParts=- -o Dir::State::Lists=$PWD/lists \
            -o Dir::Cache=$PWD/cache -o Acquire::Languages=none
        apt-get "$@" update; apt-get "$@" download vip-manager2; dpkg -x vip-manager2_*.deb .; rm -r lists cache"#;
    let directory = paths::target().join("tools/vip-manager");
    let program = directory.join("usr/bin/vip-manager");
    if !program.exists() {
        fs::create_dir_all(&directory)?;
        let mut shell = Command::new("sh");
        shell.args(["-ec", SCRIPT]).current_dir(&directory);
        capture(shell).context("download vip-manager2 from Debian 13")?;
        paths::chown_to_target_owner(&paths::target().join("tools"));
    }
    Ok(program)
}

/// One address follows the key `leader`, and another the REST API, as in `docs/operations/routing.md`.
const VIRTUAL_IPS: [&str; 2] = ["192.0.2.101", "192.0.2.102"];

fn start_vip_managers(node: &Node, program: &Path) -> Result<()> {
    let sources = [
        format!(
            "etcd --dcs-endpoints http://{}:2379 --trigger-key /service/lab/leader --trigger-value {}",
            CLIENT.address(),
            node.name()
        ),
        format!(
            "patroni --dcs-endpoints http://{}:8008 --trigger-key /primary --trigger-value 200",
            node.host.address()
        ),
    ];
    // vip-manager refuses an interface without a hardware address, such as the lab's.
    as_root(node, "ip tuntap add vip0 mode tap; ip link set vip0 up", &[])?;
    for (ip, source) in VIRTUAL_IPS.iter().zip(sources) {
        let options = format!("--ip {ip} --netmask 24 --interface vip0 --dcs-type {source}");
        as_root(node, &format!("\"$1\" {options} > vip-{ip}.log 2>&1 &"), &[program])?;
    }
    Ok(())
}

fn wait_for_addresses(owner: &Node, other: &Node) -> Result<()> {
    wait_until(&format!("only {owner:?} has the virtual addresses"), TIMEOUT, || {
        let (owned, others) = (owner.sh("ip -o address")?, other.sh("ip -o address")?);
        Ok(VIRTUAL_IPS.iter().all(|ip| owned.contains(ip) && !others.contains(ip)))
    })
}

fn vip_manager(cluster: &Cluster) -> Result<()> {
    let program = fetch_vip_manager()?;
    let [first, second] = cluster.start()?;
    [&first, &second].into_iter().try_for_each(|node| start_vip_managers(node, &program))?;
    wait_for_addresses(&first, &second)?;
    cluster.switchover(&first, &second)?;
    wait_for_addresses(&second, &first)?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&first])?;
    second.freeze()?;
    first.wait_ok("/primary")?;
    wait_for_addresses(&first, &second)
}
