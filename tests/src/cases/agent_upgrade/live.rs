//! Cases for `primacy upgrade`, which replaces agent and guard while PostgreSQL keeps running.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::rolling::{check_writes, wait_for_writes};
use crate::cases::harness::{Case, Cluster, Job, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cases::managed_etcd::operation::manage;
use crate::client::Clients;
use crate::host::Service;

pub(crate) const CASES: &[Case] = &[
    Case::full("live-upgrade", under_writes),
    Case::quick("live-upgrade-guard-dies", guard_dies),
    Case::full("live-upgrade-refused", refused),
    Case::full("live-upgrade-slow", slow),
    Case::full("live-upgrade-waits", waits),
    Case::full("live-upgrade-witness", witness),
];

/// Clients, load balancers and callbacks notice nothing, and the upgraded guard fences.
fn under_writes(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    for node in cluster.nodes::<3>() {
        let callback = format!("sh -c 'echo $0 >> {}/callbacks'", node.home().display());
        let callbacks = json!({ "on_start": callback, "on_stop": callback, "on_role_change": callback });
        node.configure(json!({ "postgresql": { "callbacks": callbacks } }));
    }
    let nodes = cluster.start::<3>()?;
    let clients = Clients::start(cluster.lab())?;
    wait_for_writes(&clients, &nodes[0])?;
    let sessions = nodes.iter().map(open_session).collect::<Result<Vec<_>>>()?;
    let callbacks = || nodes.iter().map(|node| node.sh("cat callbacks")).collect::<Result<Vec<_>>>();
    let before = (callbacks()?, clients.with_history(|history| history.unknown));

    for (node, check) in nodes.iter().zip(["/primary", "/replica", "/replica"]) {
        install_copy(node)?;
        passes_throughout(node, check, || upgrade(node))?;
        assert!(node.cli(&["upgrade"])?.checked()?.contains("nothing to upgrade"));
    }
    wait_for_writes(&clients, &nodes[0])?;
    assert_eq!((callbacks()?, clients.with_history(|history| history.unknown)), before);
    nodes.iter().zip(sessions).try_for_each(|(node, session)| close_session(node, session))?;

    println!("  the lease returns to its configured length, and the upgraded guard fences");
    wait_until("the lease lasts ttl again", TIMEOUT, || {
        let lease = cluster.etcdctl(&["get", "--print-value-only", "/service/lab/primacy/reign"])?;
        let lease: Value = serde_json::from_str(&lease)?;
        assert_eq!(lease["epoch"], 1);
        Ok(lease["ttl"] == 5_000_000 && lease["suspect_after"] != 0)
    })?;
    nodes[0].signal(&[Target::Agent], Signal::Stop)?;
    wait_until("a standby is promoted", TIMEOUT, || {
        Ok(nodes[1..].iter().any(|node| node.is_ok("/primary")))
    })?;
    ensure!(nodes[0].processes()?.postmaster.is_none(), "the old primary is still running");
    assert!(nodes[0].sh("cat data.run/guard.log")?.contains("fencing: the leader lease was not renewed"));
    nodes[0].thaw();
    cluster.wait_healthy()?;
    check_writes(clients)
}

/// The kernel still kills a session that the guard's previous program registered.
fn guard_dies(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    // A backend that never waits does not notice the postmaster's death by itself.
    let busy = node.spawn_sql("postgres", &["DO $$ BEGIN LOOP END LOOP; END $$"])?;
    node.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO %'", "1")?;
    install_copy(&node)?;
    upgrade(&node)?;
    node.signal(&[Target::Agent], Signal::Stop)?;
    node.signal(&[Target::Guard], Signal::Kill)?;
    ensure!(!busy.wait(TIMEOUT)?.success);
    wait_until("PostgreSQL is gone", TIMEOUT, || Ok(node.processes()?.postmaster.is_none()))
}

/// A broken executable or configuration changes nothing. The final upgrade also shows that the shortest lease suffices.
fn refused(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": 3 }));
    let [node] = cluster.start()?;
    let (session, before) = (open_session(&node)?, (pids(&node)?, executables(&node)?));
    let is_refused = |reason: &str| {
        let tested = tested(&node).display().to_string();
        let output = node.try_run(&[&tested, "upgrade", "-c", &node.config_file()])?;
        ensure!(!output.success && output.text.contains(reason), "expected {reason:?}: {}", output.text);
        println!("  {}", output.text);
        assert_eq!((pids(&node)?, executables(&node)?), before);
        node.wait_ok("/primary")
    };
    install(&node, &fs::read(tested(&node))?[..100_000])?;
    is_refused("it is damaged")?;
    install(&node, b"#!/missing\n")?;
    is_refused("cannot be executed")?;
    fs::remove_file(node.program())?;
    is_refused("could not find")?;
    install_copy(&node)?;
    node.configure(json!({ "name": "other" }));
    is_refused("name has changed")?;
    node.configure(json!({ "name": "h1", "restapi": { "certfile": "/missing.pem" } }));
    is_refused("/missing.pem")?;
    node.configure(json!({ "restapi": { "certfile": null } }));
    upgrade(&node)?;
    close_session(&node, session)
}

/// A new agent that needs longer than `ttl` to start keeps the primary. A reload meanwhile does not kill it.
fn slow(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, _] = cluster.start()?;
    let (session, before) = (open_session(&primary)?, pids(&primary)?);
    // Unlike a shell, Perl keeps the signal mask.
    let script = format!(
        "#!/usr/bin/perl\nif ($ARGV[0] eq 'agent') {{ kill 'HUP', $$; sleep 7 }}\nexec '{}', @ARGV;\n",
        tested(&primary).display()
    );
    install(&primary, script.as_bytes())?;
    primary.cli(&["upgrade"])?.checked()?;
    assert_eq!(pids(&primary)?, before);
    assert_eq!(cluster.wait_healthy()?, primary);
    close_session(&primary, session)
}

/// An upgrade waits for a running callback, and works in maintenance mode.
fn waits(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    let callback = format!("sh -c 'until [ -e {}/go ]; do sleep 0.1; done'", node.home().display());
    node.configure(json!({ "postgresql": { "callbacks": { "on_start": callback } } }));
    cluster.start::<1>()?;
    let session = open_session(&node)?;
    install_copy(&node)?;
    let output = node.cli(&["upgrade", "--timeout=1"])?;
    ensure!(!output.success && output.text.contains("the agent is running sh"), "{}", output.text);
    node.sh("touch go")?;
    node.cli(&["pause"])?.checked()?;
    upgrade(&node)?;
    node.cli(&["resume"])?.checked()?;
    close_session(&node, session)
}

/// Managed etcd keeps running, and the new agents supervise it.
fn witness(cluster: &Cluster) -> Result<()> {
    let (etcd, nodes) = (manage(cluster, json!({}))?, cluster.nodes::<3>());
    let [primary, standby, witness] = &nodes;
    witness.configure(
        json!({ "postgresql": null, "bootstrap": null, "watchdog": null, "primacy": { "witness": true } }),
    );
    cluster.start::<2>()?;
    // The harness would wait for a started node to stream.
    cluster.lab().set_enabled(witness.host, Service::Agent, true)?;
    etcd.wait_until_complete()?;
    let processes = || {
        nodes.iter().map(|node| node.processes().map(|it| (it.agent, it.etcd))).collect::<Result<Vec<_>>>()
    };
    let (session, before) = (open_session(primary)?, processes()?);
    nodes.iter().try_for_each(install_copy)?;
    upgrade(standby)?;
    upgrade(primary)?;
    passes_throughout(witness, "/liveness", || witness.cli(&["upgrade"])?.checked().map(drop))?;
    let running = fs::metadata(format!("/proc/{}/exe", before[2].0.context("no witness")?))?;
    assert_eq!((processes()?, running.ino()), (before.clone(), fs::metadata(witness.program())?.ino()));
    witness.signal(&[Target::Etcd], Signal::Kill)?;
    wait_until("a new etcd", TIMEOUT, || {
        Ok(witness.processes()?.etcd.is_some_and(|new| Some(new) != before[2].1))
    })?;
    close_session(primary, session)
}

/// Upgrades a node, and checks that the same processes now run the installed file.
fn upgrade(node: &Node) -> Result<()> {
    let (before, installed) = (pids(node)?, fs::metadata(node.program())?.ino());
    ensure!(!executables(node)?.contains(&installed), "the installed file is not new");
    println!("  {node:?}: {}", node.cli(&["upgrade"])?.checked()?);
    assert_eq!((pids(node)?, executables(node)?), (before, [installed; 2]));
    Ok(())
}

/// The PIDs of agent, guard and postmaster.
fn pids(node: &Node) -> Result<[i32; 3]> {
    let host = node.processes()?;
    Ok([
        host.agent.context("no agent")?,
        host.guard.context("no guard")?,
        host.postmaster.context("no postmaster")?,
    ])
}

/// The inodes of the files that agent and guard run.
fn executables(node: &Node) -> Result<[u64; 2]> {
    let [agent, guard, _] = pids(node)?.map(|pid| fs::metadata(format!("/proc/{pid}/exe")));
    Ok([agent?.ino(), guard?.ino()])
}

fn tested(node: &Node) -> PathBuf {
    Path::new(&node.program()).ancestors().nth(2).expect("the lab's directory").join("bin/primacy")
}

fn install_copy(node: &Node) -> Result<()> {
    node.install_agent(&tested(node))
}

fn install(node: &Node, content: &[u8]) -> Result<()> {
    let _ = fs::remove_file(node.program());
    fs::write(node.program(), content)?;
    Ok(fs::set_permissions(node.program(), fs::Permissions::from_mode(0o755))?)
}

/// Starts a transaction that lasts until [`close_session`].
fn open_session(node: &Node) -> Result<Job> {
    let wait = "\\! until [ -e close ]; do sleep 0.2; done";
    let session =
        node.spawn_sql("postgres", &["BEGIN", "SELECT 'open'", wait, "SELECT 'still open'", "COMMIT"])?;
    node.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT ''open'''", "1")?;
    Ok(session)
}

fn close_session(node: &Node, session: Job) -> Result<()> {
    node.sh("touch close")?;
    ensure!(session.wait(TIMEOUT)?.checked()?.contains("still open"));
    Ok(())
}

/// Runs `action`, and fails if the health check `path` fails once meanwhile.
fn passes_throughout(node: &Node, path: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let checks = scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                let response = node.get(path).with_context(|| format!("{path} was not answered"))?;
                ensure!(response.code == 200, "{path} returned {}: {}", response.code, response.text);
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(action));
        done.store(true, Ordering::Relaxed);
        result.ok().context("an assertion failed")?.and(checks.join().expect("the health checks"))
    })
}
