//! "Rotating credentials" in security.md.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::api::access::{offer, request, start};
use super::runbook::hosts::stop_with_etcd;
use crate::cases::api::doctor::expect;
use crate::cases::harness::{Case, Cluster, Job, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{self, as_root, refused};
use crate::cluster::ledger::Ledger;

pub(crate) const CASES: &[Case] = &[
    Case::full("rotate-ca", authority),
    Case::quick("rotate-all", everything),
    Case::full("rotate-passwords", passwords),
    Case::full("rotate-host-down", without_a_host),
    Case::full("rotate-growing", while_growing),
];

/// Two members and a witness. The command waits for the client, and is killed once.
pub(super) fn authority(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b, witness]) = start(cluster, true)?;
    let (hosts, token) = ([&a, &b, &witness], deployment::token(&a)?);
    hosts.iter().try_for_each(|node| back_up(node))?;
    let load = Load::start(cluster, &ledger, &a)?;
    let member = format!("https://{}:8008", a.host.address());
    let file = json!({
        "scope": "main",
        "ctl": {"cacert": witness.home().join("old/ca.crt")},
        "proxy": {"members": [member], "read_write": "127.0.0.1:5000"},
    });
    fs::write(witness.home().join("proxy.yml"), file.to_string())?;
    let _proxy = witness.spawn(&[&witness.program(), "proxy", "proxy.yml"])?;
    refused(b.cli(&["rotate", "ca"])?, "not confirmed")?;
    refused(witness.cli(&["rotate", "ca", "--force"])?, "on a database member")?;
    refused(b.cli(&["rotate", "ca", "--force", "--exclude", "h3"])?, "h3 is running")?;
    refused(b.cli(&["rotate", "ca", "--force"])?, "--clients-ready")?;
    refused(b.cli(&["rotate", "passwords", "--force"])?, "`primacy rotate ca` first")?;
    expect(&a, &[("warning host.exposure h1", "rotation is unfinished")])?;
    ensure!(old_key_has_access(&b, &a)? && offer(&a, &token)? == 200);
    load.trust(&b)?;

    println!("  the command is killed, and repeated on another host");
    let words = ["rotate", "ca", "--force", "--clients-ready"];
    let command = b.spawn(&[&[b.program().as_str()], &words[..], &["-c", &b.config_file()]].concat())?;
    wait_until("a host uses the new CA", TIMEOUT, || Ok(command.text().contains("uses the new")))?;
    drop(command);
    let report = as_root(cluster, &a, &words)?.checked()?;
    ensure!(report.contains("Continuing"), "{report}");
    load.trust(&a)?;
    for node in hosts {
        ensure!(!old_key_has_access(&b, node)?, "the etcd of {node:?} accepts the old key");
        node.sh("! cmp -s old/member.key tls/member.key && ! cmp -s old/ca.key tls/ca.key && ! grep -q KEY tls/rotation.json")?;
        ensure!(node.sh("grep -c BEGIN tls/ca.crt")?.trim() == "1");
    }
    ensure!(offer(&a, &token)? == 403 && offer(&a, &deployment::token(&witness)?)? == 200);
    wait_until("doctor reports the proxy that has only the old CA", TIMEOUT, || {
        let report = a.cli(&["doctor"])?.text;
        ensure!(report.contains("give it the current ca.crt"), "{report}");
        Ok(true)
    })?;
    load.finish()?;
    switch_over(&ledger, &a, &b)
}

/// The CA and the passwords in one command, which is a procedure.
pub(super) fn everything(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b]) = start(cluster, false)?;
    [&a, &b].into_iter().try_for_each(back_up)?;
    b.cli(&["rotate", "all", "--force", "--clients-ready"])?.checked()?;
    ensure!(accepted_passwords(&b, &a)? == 0 && !old_key_has_access(&b, &a)?, "an old credential is valid");
    let last = a.cli(&["procedure"])?.checked()?;
    ensure!(last == "rotation of credentials: complete", "{last}");
    switch_over(&ledger, &a, &b)
}

/// The third host joins between two rotations, so its file has other passwords than those of the first two.
pub(super) fn passwords(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b]) = start(cluster, false)?;
    let [.., c] = cluster.nodes::<3>();
    [&a, &b].into_iter().try_for_each(back_up)?;
    let load = Load::start(cluster, &ledger, &a)?;
    let senders = || a.sql("SELECT pid FROM pg_stat_replication WHERE application_name = 'h2'");
    let before = senders()?;
    ensure!(accepted_passwords(&b, &a)? == 4);
    let mut former = b.spawn(&[
        "sh",
        "-c",
        "mkdir wal && exec pg_receivewal -n -D wal -d \"$0\"",
        &login(&b, &a, "replication")?,
    ])?;
    a.wait_sql("SELECT count(*) FROM pg_stat_replication", "2")?;
    b.cli(&["rotate", "passwords", "--force"])?.checked()?;
    ensure!(accepted_passwords(&b, &a)? + accepted_passwords(&a, &b)? == 0);
    wait_until("replication with the old password has ended", TIMEOUT, || Ok(!former.is_running()))?;

    deployment::join(&c, &b, &[])?.checked()?;
    refused(a.cli(&["rotate", "passwords"])?, "h3 is left out")?;
    c.start()?;
    c.wait_ok("/replica")?;
    deployment::wait_voters(&a, 3)?;
    ensure!(accepted_passwords(&c, &a)? == 4);
    println!("  a standby has not replayed the new passwords");
    c.sql("SELECT pg_wal_replay_pause()")?;
    refused(a.cli(&["rotate", "passwords", "--force"])?, "h3: its PostgreSQL still accepts an old password")?;
    c.sql("SELECT pg_wal_replay_resume()")?;
    a.cli(&["rotate", "passwords", "--force"])?.checked()?;
    for node in [&a, &b, &c] {
        ensure!(accepted_passwords(&c, node)? == 0, "{node:?} accepts an old password");
    }
    ensure!(senders()? == before, "replication was interrupted");
    load.finish()?;
    b.stop()?;
    b.start()?;
    switch_over(&ledger, &a, &b)?;
    ensure!(accepted_passwords(&a, &b)? == 0, "the new primary has restored the passwords of its file");
    Ok(())
}

/// A host that is down is locked out and readmitted, and then removed. Each restart of etcd interrupts its quorum.
pub(crate) fn without_a_host(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b, c]) = start(cluster, false)?;
    let load = Load::start(cluster, &ledger, &a)?;
    let rotate = |options: &[&str]| {
        let words = [&["rotate", "all", "--force"], options].concat();
        refused(a.cli(&words)?, "--clients-ready")?;
        load.trust(&a)?;
        a.cli(&[&words[..], &["--clients-ready"]].concat())?.checked()?;
        load.trust(&a)?;
        for node in [&a, &b] {
            ensure!(
                !old_key_has_access(&c, node)? && accepted_passwords(&c, node)? == 0,
                "{node:?} admits h3"
            );
        }
        Ok(())
    };
    back_up(&c)?;
    stop_with_etcd(&[&c])?;
    refused(a.cli(&["rotate", "all", "--force"])?, "--exclude NAME")?;
    refused(a.cli(&["rotate", "passwords", "--force", "--exclude", "h3"])?, "would keep its keys")?;
    ensure!(!a.home().join("tls/rotation.json").exists());
    rotate(&["--exclude", "h3"])?;

    println!("  the host gets the new files, and returns");
    for file in ["ca.crt", "ca.key", "passwords.json", "rotation.json"] {
        c.run(&["cp", "-p", &a.home().join("tls").join(file).display().to_string(), "tls/"])?;
    }
    c.start()?;
    cluster.wait_healthy()?;
    c.sh("! cmp -s old/member.key tls/member.key")?;

    println!("  the host is removed in the middle of a rotation");
    refused(a.cli(&["rotate", "all", "--force"])?, "--clients-ready")?;
    load.trust(&a)?;
    back_up(&c)?;
    ensure!(old_key_has_access(&c, &a)?);
    c.stop()?;
    c.cli(&["etcd", "leave", "--force"])?.checked()?;
    wait_until("h3 is forgotten", TIMEOUT, || a.cli(&["forget", "h3"])?.checked().map(|_| true))?;
    refused(a.cli(&["rotate", "all", "--force", "--clients-ready"])?, "h3 received the new credentials")?;
    rotate(&[])?;
    load.finish()?;
    switch_over(&ledger, &a, &b)
}

/// The only voter and the learner restart, and a host joins while the rotation waits for the clients.
pub(crate) fn while_growing(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b]) = start(cluster, false)?;
    let [.., witness] = cluster.nodes::<3>();
    let load = Load::start(cluster, &ledger, &a)?;
    a.cli(&["edit-config", "--force", "--set", "failsafe_mode=false"])?.checked()?;
    refused(a.cli(&["rotate", "all", "--force"])?, "the primary could stop")?;
    a.cli(&["edit-config", "--force", "--set", "failsafe_mode=true"])?.checked()?;
    refused(a.cli(&["rotate", "all", "--force"])?, "--clients-ready")?;
    load.trust(&a)?;
    deployment::join(&witness, &b, &["--witness", "--rest-port", "8009"])?.checked()?;
    witness.start()?;
    deployment::wait_voters(&a, 3)?;
    back_up(&witness)?;
    a.cli(&["rotate", "all", "--force", "--clients-ready"])?.checked()?;
    ensure!(!old_key_has_access(&witness, &witness)?);
    ensure!(a.sh("grep -c BEGIN tls/ca.crt")?.trim() == "1");
    witness.sh("! grep -r replicator tls")?;
    witness.cli(&["reload"])?.checked()?;
    load.trust(&a)?;
    load.finish()
}

/// One long session and a series of short ones, which verify the server and end at their first error.
struct Load<'a> {
    cluster: &'a Cluster,
    ledger: &'a Ledger,
    primary: &'a Node,
    jobs: Vec<Job>,
}

impl<'a> Load<'a> {
    fn start(cluster: &'a Cluster, ledger: &'a Ledger, primary: &'a Node) -> Result<Load<'a>> {
        fs::copy(primary.home().join("tls/ca.crt"), cluster.client().home().join("ca.crt"))?;
        let connection = format!(
            "host={} dbname=postgres user=app password=app sslmode=verify-full sslrootcert=ca.crt",
            primary.host.address()
        );
        let scripts = [
            r#"printf '%s \\watch 0.1\n' "$1" | psql -XAtqw -d "$0" >> acknowledged"#,
            r#"while psql -XAtqw -d "$0" -c "$1" >> acknowledged; do echo connected; sleep 0.1; done"#,
        ];
        let insert = "INSERT INTO ledger SELECT gen_random_uuid() RETURNING id";
        let jobs =
            scripts.iter().map(|script| cluster.client().spawn(&["sh", "-c", script, &connection, insert]));
        Ok(Load { cluster, ledger, primary, jobs: jobs.collect::<Result<_>>()? })
    }

    /// Gives the client the `ca.crt` of `node`, and waits until it has connected with that.
    fn trust(&self, node: &Node) -> Result<()> {
        let home = self.cluster.client().home();
        fs::copy(node.home().join("tls/ca.crt"), home.join("ca.new"))?;
        fs::rename(home.join("ca.new"), home.join("ca.crt"))?;
        let before = self.jobs[1].text().matches("connected\n").count();
        wait_until("the client connects", TIMEOUT, || {
            let text = self.jobs[1].text();
            ensure!(text.matches("connected\n").count() > before + 1, "{}", text.replace("connected\n", ""));
            Ok(true)
        })
    }

    fn finish(self) -> Result<()> {
        self.trust(self.primary)?;
        for mut job in self.jobs {
            ensure!(job.is_running(), "a client has failed: {}", job.text());
        }
        ensure!(
            self.primary.get("/primary")?.body["timeline"] == 1
                && self.ledger.missing(self.primary)?.is_empty()
        );
        Ok(())
    }
}

/// Copies `tls` to `old`, and gives the member's file to root, as the packages have it.
fn back_up(node: &Node) -> Result<()> {
    chown(node.config_file(), Some(0), None)?;
    fs::set_permissions(node.config_file(), fs::Permissions::from_mode(0o640))?;
    node.sh("rm -rf old && cp -a tls old").map(drop)
}

/// Whether the etcd of `server` answers the backed-up key of `holder`.
fn old_key_has_access(holder: &Node, server: &Node) -> Result<bool> {
    deployment::etcdctl(server, &["get", "/"])?.checked()?;
    let endpoint = format!("--endpoints=https://{}:2379", server.host.address());
    let ca = format!("--cacert={}", server.home().join("tls/ca.crt").display());
    Ok(holder
        .try_run(&["etcdctl", &endpoint, &ca, "--cert=old/member.crt", "--key=old/member.key", "get", "/"])?
        .success)
}

fn configured(node: &Node, pointer: &str) -> Result<(String, String)> {
    let file: Value = serde_json::from_slice(&fs::read(node.config_file())?)?;
    let text = |key: &str| Some(file.pointer(pointer)?[key].as_str()?.to_owned());
    text("username").zip(text("password")).context("no login")
}

fn login(holder: &Node, server: &Node, role: &str) -> Result<String> {
    let (user, password) = configured(holder, &format!("/postgresql/authentication/{role}"))?;
    Ok(format!("host={} dbname=postgres user={user} password={password}", server.host.address()))
}

/// How many of the four passwords in the member's file of `holder` are accepted by `server`.
fn accepted_passwords(holder: &Node, server: &Node) -> Result<usize> {
    let (user, password) = configured(holder, "/restapi/authentication")?;
    let mut count =
        usize::from(request(server, "/diagnostics", &["-u", &format!("{user}:{password}")])?.0 != 401);
    for role in ["superuser", "replication", "rewind"] {
        let output = holder.try_run(&["psql", "-Xw", "-d", &login(holder, server, role)?, "-c", "SELECT"])?;
        ensure!(output.success || output.text.contains("password authentication failed"), "{}", output.text);
        count += usize::from(output.success);
    }
    Ok(count)
}

/// A switchover needs new connections with the REST password, the replication password and the certificates.
fn switch_over(ledger: &Ledger, from: &Node, to: &Node) -> Result<()> {
    to.wait_ok("/quorum")?;
    from.cli(&["switchover", "--candidate", &to.name(), "--force"])?.checked()?;
    from.wait_ok("/quorum")?;
    ledger.write(to)?;
    wait_until("the old primary has all rows", TIMEOUT, || Ok(ledger.missing(from)?.is_empty()))
}
