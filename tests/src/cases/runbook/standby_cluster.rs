//! The procedures of standby-cluster.md. East has two members, and west is its standby cluster.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::backups::{MOVE_AWAY, REMOVE, prepare_recovery, restore_on};
use super::hosts::{erase, stop_with_etcd};
use crate::cases::harness::{Cluster, Node, Output, TIMEOUT, wait_for, wait_until};
use crate::cluster::deployment::{self, Deployment, refused};
use crate::cluster::ledger::{self, Rows};
use crate::system::released;

/// Two sites that `primacy init` has created.
struct Sites {
    deployment: Deployment,
    east: [Node; 2],
    west: Node,
    /// Both sites archive to one repository. Otherwise neither has an archive.
    archives: bool,
}

const HBA: [&str; 3] = [
    "local all all peer",
    "hostssl all all all scram-sha-256",
    "hostssl replication replicator all scram-sha-256",
];

fn cli(node: &Node, words: &[&str]) -> Result<String> {
    node.cli(words)?.checked()
}

impl Sites {
    fn start(cluster: &Cluster, archives: bool) -> Result<Sites> {
        let (deployment, east) = Deployment::start::<2>(cluster)?;
        let [.., west] = cluster.nodes::<3>();
        let hba = json!(HBA);
        cli(&east[0], &["edit-config", "--force", "-s", &format!("postgresql.pg_hba={hba}")])?;
        if !archives {
            cli(
                &east[0],
                &[
                    "edit-config",
                    "--force",
                    "-s",
                    "postgresql.recovery_conf=",
                    "-p",
                    "archive_command=exit 0",
                ],
            )?;
        }
        deployment::init(&west, &["--scope", "west"])?.checked()?;
        let mut postgresql = if archives { deployment.archive.settings() } else { json!({}) };
        postgresql["pg_hba"] = hba;
        let upstream = json!({"host": east.each_ref().map(|node| node.host.address())});
        west.configure(
            json!({"bootstrap": {"dcs": {"postgresql": postgresql, "standby_cluster": upstream}}}),
        );
        share_credentials(&east, &west)?;
        west.start()?;
        west.wait_ok("/standby-leader")?;
        let sites = Sites { deployment, east, west, archives };
        sites.wait_replicated()?;
        Ok(sites)
    }

    /// Commits rows at east, and waits until west has them.
    fn wait_replicated(&self) -> Result<()> {
        self.deployment.ledger.write(&self.east[0])?;
        wait_until("west has all rows", TIMEOUT, || {
            Ok(self.deployment.ledger.missing(&self.west)?.is_empty())
        })
    }

    fn demote(from: &Node, to: &[&Node]) -> Result<Output> {
        let hosts: Vec<_> = to.iter().map(|node| node.host.address()).collect();
        from.cli(&["demote-cluster", "--force", "--host", &hosts.join(",")])
    }

    fn east_with(&self, path: &str) -> Result<Node> {
        wait_for(&format!("{path} at east"), TIMEOUT, || {
            Ok(self.east.iter().find(|node| node.is_ok(path)).cloned())
        })
    }

    /// Waits until east reports that it has diverged, and re-clones it. It must have kept the rows `lost` until then.
    fn discard_east(&self, lost: &Rows) -> Result<()> {
        let leader = self.east_with("/standby-leader")?;
        leader.wait_log("has diverged from the upstream")?;
        wait_until("the lost rows are readable", TIMEOUT, || Ok(ledger::rows(&leader)?.is_superset(lost)))?;
        refused(leader.cli(&["reinit", "--force", &leader.name()])?, "--accept-loss")?;
        cli(&leader, &["reinit", "--accept-loss", &leader.name()])?;
        let other = &self.east[usize::from(leader == self.east[0])];
        other.wait_log("WAL from before the demotion")?;
        cli(other, &["reinit", "--accept-loss", &other.name()]).map(drop)
    }

    fn check(&self, lost: &Rows) -> Result<()> {
        let members = [&self.east[0], &self.east[1], &self.west];
        if self.archives {
            self.deployment.check(&members, lost)
        } else {
            self.deployment.check_members(&members, lost).map(drop)
        }
    }
}

fn wait_placeholders(promoted: &Node) -> Result<()> {
    wait_until("the placeholders are archived", TIMEOUT, || {
        Ok(promoted.get("/patroni")?.body["archive"]["pending_files"] == 0)
    })
}

/// Gives west the passwords of east, and lets each site trust the other's CA.
fn share_credentials(east: &[Node], west: &Node) -> Result<()> {
    let authority = |node: &Node| fs::read_to_string(node.home().join("tls/ca.crt"));
    let authorities = authority(&east[0])? + &authority(west)?;
    let file: Value = serde_saphyr::from_str(&fs::read_to_string(east[0].config_file())?)?;
    for node in east.iter().chain([west]) {
        let path = node.home().join("sites.crt");
        fs::write(&path, &authorities)?;
        for role in ["superuser", "replication", "rewind"] {
            let password = &file["postgresql"]["authentication"][role]["password"];
            node.configure(json!({"postgresql": {"authentication": {role: {"password": password, "sslrootcert": path}}}}));
        }
    }
    cli(&east[0], &["reload", "--force"]).map(drop)
}

/// A host joins the standby site, first without the file that has both CAs. It then becomes the standby leader.
pub(crate) fn join_standby_site(cluster: &Cluster) -> Result<()> {
    let (site, east) = Deployment::start::<1>(cluster)?;
    let [_, west, new] = cluster.nodes();
    cli(&east[0], &["edit-config", "--force", "-s", &format!("postgresql.pg_hba={}", json!(HBA))])?;
    deployment::init(&west, &["--scope", "west"])?.checked()?;
    west.configure(json!({"bootstrap": {"dcs": {"standby_cluster": {"host": east[0].host.address()}}}}));
    share_credentials(&east, &west)?;
    west.start()?;
    west.wait_ok("/standby-leader")?;

    let token = deployment::token(&west)?;
    let join = || deployment::set_up(&new, &["join", &west.host.address(), "--token", &token])?.checked();
    west.sh("mv sites.crt hidden.crt")?;
    let output = join()?;
    ensure!(output.contains("cannot replicate from another site"), "no warning: {output}");
    west.sh("mv hidden.crt sites.crt")?;
    erase(&new)?;
    let output = join()?;
    ensure!(!output.contains("sslrootcert"), "{output}");
    new.start()?;
    new.wait_ok("/replica")?;
    wait_until("the new host leads", TIMEOUT, || {
        west.cli(&["switchover", "--force", "--candidate", &new.name()])?;
        Ok(new.is_ok("/standby-leader"))
    })?;
    site.ledger.write(&east[0])?;
    wait_until("the new host has all rows", TIMEOUT, || Ok(site.ledger.missing(&new)?.is_empty()))
}

/// "Switching sites", there and back, with steps out of order, repeated, and on the wrong site.
pub(crate) fn switch(cluster: &Cluster, archives: bool) -> Result<()> {
    let sites = Sites::start(cluster, archives)?;
    let ([a, b], west) = (&sites.east, &sites.west);
    let client = sites.deployment.ledger.keep_writing(&[a, b, west])?;
    refused(west.cli(&["promote-cluster", "--force"])?, "is still a writable primary")?;
    refused(
        deployment::as_root(cluster, west, &["promote-cluster", "--force"])?,
        "is still a writable primary",
    )?;
    refused(a.cli(&["promote-cluster", "--force"])?, "not a standby cluster")?;
    refused(Sites::demote(west, &[a])?, "a standby cluster already")?;
    refused(Sites::demote(a, &[b])?, "a member of this cluster")?;
    refused(
        a.cli(&["demote-cluster", "--force", "--host", &west.host.address(), "--port", "1"])?,
        "was not reached",
    )?;

    Sites::demote(b, &[west])?.checked()?;
    refused(Sites::demote(b, &[west])?, "a standby cluster already")?;
    cli(west, &["promote-cluster", "--force"])?;
    ensure!(!archives || !west.sql("SHOW archive_command")?.is_empty(), "a backup would fail");
    refused(west.cli(&["promote-cluster", "--force"])?, "not a standby cluster")?;
    drop(client);
    sites.check(&Rows::new())?;

    Sites::demote(west, &[a, b])?.checked()?;
    cli(a, &["promote-cluster", "--force"])?;
    sites.check(&Rows::new())?;
    let (from, to) = if a.is_ok("/primary") { (a, b) } else { (b, a) };
    cli(from, &["switchover", "--force"])?;
    ensure!(!to.sql("SHOW archive_command")?.is_empty(), "a backup would fail");
    for node in [a, b, west] {
        ensure!(!node.log().contains("is not known to be archived"), "{node:?} has reported a gap");
        ensure!(!node.sh("ls")?.contains("data.aside-"), "{node:?} was re-cloned");
    }
    Ok(())
}

/// "After the loss of a site", when west lacks the last commits. East is demoted while it is stopped, together with its etcd.
pub(crate) fn loss(cluster: &Cluster, archives: bool) -> Result<()> {
    let sites = Sites::start(cluster, archives)?;
    let ([a, b], west) = (&sites.east, &sites.west);
    west.stop()?;
    let lost = sites.deployment.ledger.write(a)?;
    [b, a].into_iter().try_for_each(Node::crash)?;
    west.start()?;
    west.wait_ok("/standby-leader")?;
    refused(Sites::demote(a, &[west])?, "is not promoted")?;
    cli(west, &["promote-cluster", "--accept-loss"])?;
    sites.deployment.ledger.write(west)?;

    for node in [a, a, b] {
        Sites::demote(node, &[west])?.checked()?;
    }
    [a, b].into_iter().try_for_each(Node::start)?;
    sites.discard_east(&lost)?;
    sites.check(&lost)?;
    for node in [a, b] {
        ensure!(
            !node.postgres_log().contains("selected new timeline"),
            "{node:?} was writable after its return"
        );
        ensure!(
            !node.home().join("data.run/demotion.json").exists(),
            "{node:?} would demote the cluster again"
        );
    }
    Ok(())
}

/// "Switching sites" goes wrong, and the operator tries to go back while east lacks the commits of west.
pub(crate) fn hasty_failback(cluster: &Cluster) -> Result<()> {
    let sites = Sites::start(cluster, false)?;
    let ([a, b], west) = (&sites.east, &sites.west);
    println!("  the upstream was stopped instead of demoted");
    [b, a].into_iter().try_for_each(Node::stop)?;
    refused(west.cli(&["promote-cluster", "--force"])?, "may have handed over")?;
    [a, b].into_iter().try_for_each(Node::start)?;
    let primary = sites.east_with("/primary")?;

    println!("  the promoted site commits and dies before the demoted one has followed it");
    Sites::demote(&primary, &[west])?.checked()?;
    west.wait_sql("SELECT pg_last_wal_replay_lsn() = pg_last_wal_receive_lsn()", "t")?;
    [b, a].into_iter().try_for_each(Node::stop)?;
    cli(west, &["promote-cluster", "--accept-loss"])?;
    sites.deployment.ledger.write(west)?;
    west.crash()?;
    [a, b].into_iter().try_for_each(Node::start)?;
    sites.east_with("/standby-leader")?;
    refused(a.cli(&["promote-cluster", "--force"])?, "since the demotion")?;
    west.start()?;
    sites.check(&Rows::new())
}

/// East is lost with WAL that it has sent but not archived, and west has recycled that.
pub(crate) fn archive_gap(cluster: &Cluster) -> Result<()> {
    let sites = Sites::start(cluster, true)?;
    let ([a, b], west) = (&sites.east, &sites.west);
    sites.deployment.archive.flush(a, TIMEOUT)?;
    cli(a, &["edit-config", "--force", "-p", "archive_command=exit 1"])?;
    cli(west, &["edit-config", "--force", "-p", "wal_keep_size=0"])?;
    a.wait_sql("SHOW archive_command", "exit 1")?;
    for _ in 0..4 {
        a.sql_in("postgres", &["SELECT pg_switch_wal()", "CHECKPOINT"])?;
        sites.wait_replicated()?;
        west.sql("CHECKPOINT")?;
    }
    [b, a].into_iter().try_for_each(Node::crash)?;
    cli(west, &["promote-cluster", "--accept-loss"])?;
    sites.deployment.ledger.write(west)?;
    sites.deployment.archive.flush(west, TIMEOUT)?;
    west.wait_log("is not known to be archived")?;
    sites.deployment.take_backup(west)?;
    sites.deployment.check(&[west], &Rows::new())
}

/// East boots after the promotion of west, without a demotion. If it `learns_late`, its archive is unreadable at first.
pub(crate) fn boots(cluster: &Cluster, learns_late: bool) -> Result<()> {
    let sites = Sites::start(cluster, true)?;
    let ([a, b], west, archive) = (&sites.east, &sites.west, &sites.deployment.archive);
    let set_restore = |command: &str| {
        let setting = format!("postgresql.recovery_conf.restore_command={command}");
        cli(a, &["edit-config", "--force", "-s", &setting])
    };
    if learns_late {
        set_restore("exit 1")?;
    }
    west.wait_sql("SELECT pg_last_wal_replay_lsn() = pg_last_wal_receive_lsn()", "t")?;
    [b, a].into_iter().try_for_each(Node::crash)?;
    cli(west, &["promote-cluster", "--accept-loss"])?;
    sites.deployment.ledger.write(west)?;
    wait_placeholders(west)?;
    [a, b].into_iter().try_for_each(Node::start)?;
    if learns_late {
        let primary = sites.east_with("/primary")?;
        // Fetching the promotion takes longer than a lease lasts.
        let timeline = west.sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")?;
        set_restore(&format!("test %f != {timeline}.history || sleep 5; {}", archive.restore_command()))?;
        primary.wait_log("stopping the primary and the agent")?;
        primary.stop()?;
        primary.start()?;
    }
    for node in [a, b] {
        wait_until(&format!("{node:?} reports the other site"), TIMEOUT, || {
            Ok(node.get("/patroni")?.text.contains("stays read-only: another site was promoted"))
        })?;
    }
    // An election would have begun within this time.
    std::thread::sleep(std::time::Duration::from_secs(8));
    let promotions = |node: &&Node| node.postgres_log().matches("selected new timeline").count();
    ensure!([a, b].iter().map(promotions).sum::<usize>() == usize::from(learns_late), "east was promoted");
    ensure!(!a.is_ok("/primary") && !b.is_ok("/primary"), "east is writable");
    Sites::demote(a, &[west])?.checked()?;
    for node in [a, b] {
        wait_until("the archive error ends", TIMEOUT, || {
            Ok(node.get("/patroni")?.body["archive"]["error"].is_null())
        })?;
    }
    if learns_late { Ok(()) } else { sites.check(&Rows::new()) }
}

/// East keeps running beside the promoted site. It then changes its primary twice and accepts commits.
pub(crate) fn late_demotion(cluster: &Cluster) -> Result<()> {
    let sites = Sites::start(cluster, true)?;
    let ([a, b], west) = (&sites.east, &sites.west);
    let said = cli(west, &["promote-cluster", "--accept-loss"])?;
    ensure!(said.contains("is still a writable primary"), "{said}");
    sites.deployment.ledger.write(west)?;
    sites.deployment.archive.flush(west, TIMEOUT)?;
    wait_placeholders(west)?;
    let archived = sites.deployment.archive.files();

    for _ in 0..2 {
        let primary = sites.east_with("/primary")?;
        let standby = if primary == *a { b } else { a };
        wait_until("a switchover at east", TIMEOUT, || {
            Ok(standby.is_ok("/primary") || primary.cli(&["switchover", "--force"])?.success)
        })?;
        standby.wait_ok("/primary")?;
    }
    let primary = sites.east_with("/primary")?;
    let lost = sites.deployment.ledger.write(&primary)?;
    primary.sql("SELECT pg_switch_wal()")?;
    primary.wait_log("another site was promoted")?;
    refused(Sites::demote(west, &[a, b])?, "run the command at that site")?;

    Sites::demote(&primary, &[west])?.checked()?;
    refused(Sites::demote(west, &[a, b])?, "--accept-loss")?;
    sites.discard_east(&lost)?;
    sites.check(&lost)?;
    let own = west.sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")?;
    let is_foreign = |name: &&String| !name.starts_with(&own) && !name.starts_with("00000001");
    let files = &sites.deployment.archive.files() - &archived;
    ensure!(files.iter().find(is_foreign).is_none(), "east has archived its own timelines: {files:?}");
    Ok(())
}

/// A released agent switches the sites. They are then upgraded, and switch back.
pub(crate) fn upgrade(cluster: &Cluster) -> Result<()> {
    let old = released::BASELINE.agent()?;
    cluster.nodes::<3>().iter().try_for_each(|node| node.install_agent(&old))?;
    let sites = Sites::start(cluster, true)?;
    let ([a, b], west) = (&sites.east, &sites.west);
    Sites::demote(a, &[west])?.checked()?;
    cli(west, &["promote-cluster", "--force"])?;
    sites.check(&Rows::new())?;
    [a, b, west].into_iter().try_for_each(|node| crate::cluster::deployment::replace_agent(node, None))?;
    west.stop()?;
    west.start()?;
    sites.check(&Rows::new())?;
    Sites::demote(west, &[a, b])?.checked()?;
    cli(a, &["promote-cluster", "--force"])?;
    sites.check(&Rows::new())
}

/// After "Switching sites", east's two hosts recover etcd from a snapshot that is older than the demotion.
pub(crate) fn old_snapshot(cluster: &Cluster) -> Result<()> {
    let sites = Sites::start(cluster, false)?;
    let ([a, b], west) = (&sites.east, &sites.west);
    cli(a, &["etcd", "snapshot", "before.db"])?;
    Sites::demote(a, &[west])?.checked()?;
    cli(west, &["promote-cluster", "--force"])?;
    sites.check(&Rows::new())?;
    stop_with_etcd(&[b, a])?;
    cli(a, &["etcd", "recover", "--accept-loss", "--snapshot", "before.db"])?;
    a.start()?;
    a.wait_ok("/leader")?;
    ensure!(!a.is_ok("/primary"), "both sites are writable");
    b.start()?;
    sites.check(&Rows::new())
}

/// East goes back in time and is then lost. West has diverged, but must still restart and be promoted.
pub(crate) fn upstream_restored(cluster: &Cluster) -> Result<()> {
    let sites = Sites::start(cluster, true)?;
    let ([a, b], west, site) = (&sites.east, &sites.west, &sites.deployment);
    prepare_recovery(site, a)?;
    sites.wait_replicated()?;
    [b, a].iter().try_for_each(|node| node.stop())?;
    cli(a, &REMOVE)?;
    a.sh(MOVE_AWAY)?;
    restore_on(site, a, Some("good"));
    a.start()?;
    west.wait_log("has diverged from the upstream")?;
    deployment::wait_archiving(a)?;
    // PostgreSQL fetches these files if it reconnects before the agent has compared the histories.
    west.sh(&format!("cp {}/pg_wal/*.history data/pg_wal/", a.data().display()))?;
    a.crash()?;
    west.stop()?;
    west.start()?;
    west.wait_ok("/standby-leader")?;
    println!("  a re-clone is requested although there is nothing to clone");
    west.cli(&["reinit", "--accept-loss"])?;
    wait_until("west is promoted", TIMEOUT, || {
        Ok(west.is_ok("/primary") || cli(west, &["promote-cluster", "--accept-loss"]).map(|_| true)?)
    })?;
    site.check(&[west], &Rows::new())
}

/// "Switching sites" if they share only an archive, with the promotion tried too early and the demotion repeated.
pub(crate) fn switch_through_archive(cluster: &Cluster) -> Result<()> {
    let sites = Sites::start(cluster, true)?;
    let (a, west, command) = (&sites.east[0], &sites.west, sites.deployment.archive.restore_command());
    let upstream = format!("standby_cluster.restore_command={command}");
    cli(west, &["edit-config", "--force", "-s", &upstream, "-s", "standby_cluster.host=null"])?;
    refused(west.cli(&["promote-cluster", "--force"])?, "not with a shutdown of the upstream")?;
    sites.deployment.ledger.write(a)?;
    let demote = ["demote-cluster", "--force", "--restore-command", &command];
    cli(a, &demote)?;
    refused(a.cli(&demote)?, "a standby cluster already")?;
    cli(west, &["promote-cluster", "--force"])?;
    // East receives rows only when their segment is archived.
    cli(west, &["edit-config", "--force", "-p", "archive_timeout=5"])?;
    sites.check(&Rows::new())
}
