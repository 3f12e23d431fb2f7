//! Cases for WAL archiving and restores.

mod copies;
mod environment;

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Tool};
use crate::cluster::deployment::replace_agent;
use crate::lab::backup::Archive;
use crate::lab::shell::wait_until;
use crate::system::released;

pub(crate) const CASES: &[Case] = &[
    Case::quick("archive-lost-primary", lost_primary),
    Case::full("archive-switchovers", switchovers),
    Case::full("archive-rewind", |cluster| former_primary(cluster, false)),
    Case::full("archive-reclone", |cluster| former_primary(cluster, true)),
    Case::full("archive-failback-rewind", |cluster| failback(cluster, true)),
    Case::full("archive-failback-clean-stop", |cluster| failback(cluster, false)),
    Case::full("archive-rebuild-store", rebuild_store),
    Case::full("archive-duplicate", duplicate),
    Case::full("archive-restore-drill", restore_drill),
    Case::full("archive-unreadable-drill", |cluster| unreadable_drill(cluster, "on")),
    Case::full("archive-unreadable-drill-always", |cluster| unreadable_drill(cluster, "always")),
    Case::full("archive-drill-made-readable", drill_made_readable),
    Case::full("archive-drill-leader-dies", |cluster| drill_leader_dies(cluster, false)),
    Case::full("archive-drill-leader-dies-readable", |cluster| drill_leader_dies(cluster, true)),
    Case::full("archive-copy-of-primary", |cluster| copies::copy_of_primary(cluster, true)),
    Case::full("archive-copy-standby-returns", copies::standby_returns),
    Case::full("archive-copy-then-failover", |cluster| copies::copy_of_primary(cluster, false)),
    Case::full("archive-new-leader-stops", copies::new_leader_stops),
    Case::full("archive-always", always),
    Case::full("archive-always-rewind", always_rewind),
    Case::full("archive-always-refusing", always_refusing),
    Case::full("archive-upgrade", upgrade),
    Case::full("upgrade-archive", upgrade_with_backlog),
    Case::full("restore-on-new-host", new_host),
    Case::full("archive-environment", environment::commands_can_use_pgdata),
];

/// Seconds allowed for the archive to catch up.
const TIMEOUT: u64 = 180;

/// The history file of a restore drill.
const DRILL: &str = "00000002.history";

/// Creates an archive for servers that retain no WAL by themselves.
fn archive(cluster: &Cluster) -> Result<Archive> {
    cluster.configure(json!({"bootstrap": {"initdb": [{"wal-segsize": "1"}]}}));
    cluster.parameters(json!({"wal_keep_size": 0}));
    cluster.archive(Tool::Cp)
}

fn backup(archive: &Archive, primary: &Node) -> Result<String> {
    primary.sql("CREATE TABLE t (n int)")?;
    archive.backup(primary)
}

/// Writes each row into its own WAL segment, and returns the name of the last segment.
fn write(primary: &Node, rows: usize) -> Result<String> {
    let statements = ["INSERT INTO t VALUES (1)", "SELECT pg_walfile_name(pg_switch_wal() - 1)"];
    let names = primary.sql_in("postgres", &statements.repeat(rows))?;
    Ok(names.lines().last().unwrap_or_default().to_owned())
}

/// Forces restartpoints on a standby, so that it removes all WAL that no slot retains.
fn recycle(primary: &Node, standby: &Node) -> Result<()> {
    for _ in 0..2 {
        let lsn = primary.sql_in("postgres", &["CHECKPOINT", "SELECT pg_current_wal_lsn()"])?;
        standby.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{lsn}'"), "t")?;
        standby.sql("CHECKPOINT")?;
    }
    Ok(())
}

fn status(node: &Node) -> Result<Value> {
    Ok(node.get("/patroni")?.body["archive"].take())
}

fn wait_error(node: &Node, text: &str) -> Result<()> {
    wait_until(text, TIMEOUT, || {
        Ok(status(node)?["error"].as_str().is_some_and(|error| error.contains(text)))
    })
}

/// Waits until these nodes have no files left to archive, restores the backup and counts its rows. The first
/// node must be the primary.
fn restored_rows(archive: &Archive, backup: &str, nodes: &[&Node]) -> Result<String> {
    archive.flush(nodes[0], TIMEOUT)?;
    for node in nodes {
        wait_until("nothing is pending", TIMEOUT, || {
            let status = status(node)?;
            Ok(status["pending_files"].as_u64().unwrap_or(0) == 0 && status["error"].is_null())
        })?;
    }
    archive.restore(backup)?.sql("SELECT count(*) FROM t")
}

/// The promoted standby archives the backlog of a primary that never returns, and then releases it.
fn lost_primary(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let [a, b] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    archive.set_failing(true)?;
    write(&a, 12)?;
    recycle(&a, &b)?;
    a.crash()?;
    b.wait_ok("/primary")?;
    let last = write(&b, 2)?;
    archive.set_failing(false)?;
    assert_eq!(restored_rows(&archive, &backup, &[&b])?, "14");
    let slot = "FROM pg_replication_slots WHERE slot_name = 'primacy_wal_archive'";
    b.wait_sql(&format!("SELECT pg_walfile_name(restart_lsn) >= '{last}' {slot}"), "t")
}

/// A backlog of three timelines, with their history files, survives an agent restart and is reported meanwhile.
fn switchovers(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let [a, b] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    archive.set_failing(true)?;
    for (from, to) in [(&a, &b), (&b, &a), (&a, &b)] {
        write(from, 2)?;
        recycle(from, to)?;
        cluster.switchover(from, to)?;
        cluster.wait_healthy()?;
    }
    a.stop()?;
    a.start()?;
    write(&b, 1)?;
    wait_error(&b, "could not archive")?;
    let metrics = b.get("/metrics")?.text;
    assert!(metrics.lines().any(|line| line.starts_with("primacy_archive_error") && line.ends_with(" 1")));
    wait_until("the list shows the error", TIMEOUT, || {
        Ok(b.cli(&["list"])?.text.contains("WAL archive on h2"))
    })?;
    archive.set_delay(0.5)?;
    archive.set_failing(false)?;
    assert_eq!(restored_rows(&archive, &backup, &[&b, &a])?, "7");
    Ok(())
}

/// The oldest release leaves a gap and skips a timeline in a failed promotion. Its cluster is stopped, and the tested agents
/// start on its files and repair both.
fn upgrade(cluster: &Cluster) -> Result<()> {
    anyhow::ensure!(crate::system::postgres::major()? <= 15, "the released agent needs --postgres 14 or 15");
    let archive = archive(cluster)?;
    let released = released::OLDEST.agent()?;
    let [a, b] = cluster.nodes();
    a.install_agent(&released)?;
    b.install_agent(&released)?;
    let marker = b.home().join("refuse-once");
    b.configure(json!({"postgresql": {"pre_promote": format!("sh -c '! rm {}'", marker.display())}}));
    cluster.start::<2>()?;
    let backup = backup(&archive, &a)?;
    archive.set_failing(true)?;
    write(&a, 3)?;
    recycle(&a, &b)?;
    b.sh("touch refuse-once")?;
    a.stop()?;
    b.wait_ok("/primary")?;
    a.start()?;
    cluster.wait_healthy()?;
    archive.set_failing(false)?;
    assert!(write(&b, 2)?.starts_with("00000003"), "timeline 2 is skipped");
    archive.flush(&b, TIMEOUT)?;
    recycle(&b, &a)?;
    assert_eq!(archive.restore(&backup)?.sql("SELECT count(*) FROM t")?, "0");
    a.stop()?;
    b.stop()?;
    for node in [&b, &a] {
        node.install_tested_agent()?;
        node.start()?;
    }
    assert_eq!(restored_rows(&archive, &backup, &[&cluster.wait_healthy()?, &a, &b])?, "5");
    Ok(())
}

/// The upgraded agents complete the archive of a released one, whose backlog spans a switchover.
fn upgrade_with_backlog(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let released = released::BASELINE.agent()?;
    cluster.nodes::<2>().iter().try_for_each(|node| node.install_agent(&released))?;
    let [a, b] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    write(&a, 2)?;
    archive.flush(&a, TIMEOUT)?;
    archive.set_failing(true)?;
    write(&a, 3)?;
    recycle(&a, &b)?;
    cluster.switchover(&a, &b)?;
    cluster.wait_healthy()?;
    write(&b, 1)?;
    replace_agent(&a, None)?;
    replace_agent(&b, None)?;
    write(&b, 1)?;
    recycle(&b, &a)?;
    archive.set_failing(false)?;
    assert_eq!(restored_rows(&archive, &backup, &[&b, &a])?, "7");
    Ok(())
}

/// A base backup starts without any directory of the member that it was taken from.
fn new_host(cluster: &Cluster) -> Result<()> {
    let [a] = cluster.start()?;
    a.sql("CREATE TABLE t AS SELECT 7")?;
    a.sh("pg_basebackup -c fast -D restored")?;
    a.stop()?;
    a.sh("mv data lost; mv data.run lost.run; pg_ctl start -D restored -l restored.log")?;
    assert_eq!(a.sql("TABLE t")?, "7");
    Ok(())
}

/// Only the former primary has the unarchived WAL. After rejoining, it must archive that WAL but not its
/// diverged WAL.
fn former_primary(cluster: &Cluster, reclone: bool) -> Result<()> {
    let archive = archive(cluster)?;
    cluster.dcs(json!({"maximum_lag_on_failover": 1 << 30, "postgresql": {"use_pg_rewind": !reclone}}));
    let [a] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    archive.set_failing(true)?;
    write(&a, 4)?;
    let [_, b] = cluster.nodes();
    b.start()?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&b])?;
    b.crash()?;
    let diverged = write(&a, 2)?;
    a.crash()?;
    b.start()?;
    b.wait_ok("/primary")?;
    a.start()?;
    cluster.wait_healthy()?;
    assert_eq!(a.log().contains("moved the data directory aside"), reclone);
    write(&b, 1)?;
    archive.set_failing(false)?;
    assert_eq!(restored_rows(&archive, &backup, &[&b, &a])?, "5");
    assert!(!archive.files().contains(&diverged));
    assert!(a.home().join("data.unarchived/diverged").join(diverged).exists());
    Ok(())
}

/// A former primary leads again while it still has its timeline's last segment, which it must not archive.
fn failback(cluster: &Cluster, diverges: bool) -> Result<()> {
    let archive = archive(cluster)?;
    let [a, b] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    write(&a, 1)?;
    a.sql("CHECKPOINT")?;
    if diverges {
        a.sql("INSERT INTO t VALUES (1)")?;
        b.wait_sql("SELECT count(*) FROM t", "2")?;
        cluster.wait_electable(&[&b])?;
        b.crash()?;
        a.sql("INSERT INTO t VALUES (2)")?;
        a.crash()?;
        b.start()?;
        b.wait_ok("/primary")?;
    } else {
        // The former primary finds the new timeline in the archive, and so never streams the old one.
        let recovery = json!({"restore_command": archive.restore_command()});
        a.configure(json!({"postgresql": {"recovery_conf": recovery}, "tags": {"nostream": true}}));
        a.stop()?;
        b.wait_ok("/primary")?;
        write(&b, 1)?;
        archive.flush(&b, TIMEOUT)?;
    }
    a.start()?;
    if !diverges {
        a.wait_sql("SELECT count(*) FROM t", "2")?;
        a.configure(json!({"tags": {"nostream": false}}));
        a.cli(&["reload"])?.checked()?;
    }
    cluster.wait_healthy()?;
    cluster.switchover(&b, &a)?;
    cluster.wait_healthy()?;
    let left = "SELECT count(*) FROM pg_ls_waldir() WHERE name ~ '^00000001[0-9A-F]{16}$'";
    assert_ne!(a.sql(left)?, "0", "the first timeline's segments were removed before the second promotion");
    wait_until("the checkpoints have removed the first timeline", TIMEOUT, || {
        a.sql_in("postgres", &["SELECT pg_switch_wal()", "CHECKPOINT"])?;
        Ok(a.sql(left)? == "0")
    })?;
    assert_eq!(restored_rows(&archive, &backup, &[&a, &b])?, "2");
    let mut timelines = BTreeMap::new();
    for name in archive.files().into_iter().filter(|name| name.len() == 24) {
        let (timeline, number) = name.split_at(8);
        let other = timelines.insert(number.to_owned(), timeline.to_owned());
        assert_eq!(other, None, "the archive has {name} and that segment of another timeline");
    }
    Ok(())
}

/// After `rebuild-store` skips timeline numbers, each gets a history file before the first new segment is
/// archived. An existing history file is kept.
fn rebuild_store(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let overwriting =
        format!("sleep 0.5; cp %p $HOME/%f && mv $HOME/%f {}/%f", archive.directory().display());
    cluster.parameters(json!({"archive_command": overwriting}));
    let [a] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    write(&a, 2)?;
    a.stop()?;
    let (forgotten, text) = (archive.directory().join("00000002.history"), "1\t0/F000000\tforgotten\n");
    fs::write(&forgotten, text)?;
    cluster.etcdctl(&["del", "--prefix", "/service/lab/"])?;
    a.cli(&["rebuild-store", "--accept-loss"])?.checked()?;
    a.start()?;
    a.wait_ok("/primary")?;
    let first = write(&a, 1)?;
    wait_until("the first segment is archived", TIMEOUT, || Ok(archive.files().contains(&first)))?;
    assert_eq!(archive.files().iter().filter(|name| name.ends_with(".history")).count(), 101);
    assert_eq!(fs::read_to_string(forgotten)?, text);
    assert_eq!(restored_rows(&archive, &backup, &[&a])?, "3");
    Ok(())
}

/// A segment that is already in the archive must not block later WAL, even if the agent cannot read the
/// archive. A truncated archived segment is replaced.
fn duplicate(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let [a] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    let directory = archive.directory().display().to_string();
    let set = |command: &str| {
        a.sql_in(
            "postgres",
            &[&format!("ALTER SYSTEM SET archive_command = '{command}'"), "SELECT pg_reload_conf()"],
        )?;
        a.wait_sql("SHOW archive_command", command)
    };
    let refusing = format!("test ! -f {directory}/%f && cp %p {directory}/%f");
    let unreadable = format!("({refusing}) 2>&1");
    for (command, bytes) in [(&refusing, "1M"), (&unreadable, "1M"), (&refusing, "4K")] {
        set("false")?;
        let name = write(&a, 1)?;
        a.sh(&format!("head -c {bytes} data/pg_wal/{name} > {directory}/{name}"))?;
        set(command)?;
        for _ in 0..2 {
            archive.flush(&a, TIMEOUT)?;
        }
        if *command == unreadable {
            wait_error(&a, "set restore_command")?;
        }
    }
    assert_eq!(restored_rows(&archive, &backup, &[&a])?, "3");
    Ok(())
}

/// Takes a backup, archives the history file of its restore, and writes a row. Returns the backup.
fn drill(archive: &Archive, primary: &Node) -> Result<String> {
    let backup = backup(archive, primary)?;
    archive.restore(&backup)?.sh(&format!("cp data/pg_wal/{DRILL} archive/repo"))?;
    write(primary, 1)?;
    Ok(backup)
}

/// Switches over to the timeline number of a [`drill`], and writes three more rows.
fn take_drill_timeline(cluster: &Cluster, archive: &Archive, from: &Node, to: &Node) -> Result<String> {
    let backup = drill(archive, from)?;
    cluster.switchover(from, to)?;
    write(to, 3)?;
    Ok(backup)
}

/// The leader of a drill's timeline number fails before the archive has answered it. Its successor must not take the drill's
/// history file for that leader's.
fn drill_leader_dies(cluster: &Cluster, readable: bool) -> Result<()> {
    let archive = archive(cluster)?;
    let [a, b] = cluster.start()?;
    let backup = drill(&archive, &a)?;
    archive.flush(&a, TIMEOUT)?;
    archive.set_delay(600.0)?;
    cluster.switchover(&a, &b)?;
    cluster.wait_healthy()?;
    write(&b, 3)?;
    recycle(&b, &a)?;
    cluster.wait_electable(&[&a])?;
    if readable {
        a.configure(json!({"postgresql": {"recovery_conf": {"restore_command": archive.restore_command()}}}));
        a.cli(&["reload"])?.checked()?;
    }
    b.crash()?;
    archive.set_delay(0.0)?;
    a.wait_ok("/primary")?;
    write(&a, 1)?;
    let later = || archive.files().into_iter().find(|name| name.as_str() > DRILL);
    let remedy = "move its files of that timeline out of the archive";
    wait_until("the drill is reported", TIMEOUT, || {
        Ok(later().is_some() || status(&a)?["error"].as_str().is_some_and(|error| error.contains(remedy)))
    })?;
    assert_eq!(later(), None, "the cluster continues the drill's timeline");
    fs::remove_file(archive.directory().join(DRILL))?;
    assert_eq!(restored_rows(&archive, &backup, &[&a])?, "5");
    Ok(())
}

/// Without `restore_command`, the cluster takes a drill's timeline number. None of its WAL is added to that timeline.
fn unreadable_drill(cluster: &Cluster, mode: &str) -> Result<()> {
    let archive = archive(cluster)?;
    cluster.parameters(json!({"archive_mode": mode}));
    let [a, b] = cluster.start()?;
    let backup = take_drill_timeline(cluster, &archive, &a, &b)?;
    wait_blocked(&archive, &b)?;
    wait_error(&b, "restore drill")?;
    cluster.switchover(&b, &a)?;
    cluster.wait_healthy()?;
    b.cli(&["reinit", "h2", "--force", "--wait"])?.checked()?;
    write(&a, 1)?;
    wait_blocked(&archive, &a)?;
    wait_error(&a, "restore drill")?;
    fs::remove_file(archive.directory().join(DRILL))?;
    assert_eq!(restored_rows(&archive, &backup, &[&a, &b])?, "5");
    Ok(())
}

/// Checks that many more attempts archive nothing after the drill's history file.
fn wait_blocked(archive: &Archive, primary: &Node) -> Result<()> {
    let later = || archive.files().into_iter().find(|name| name.as_str() > DRILL);
    let failures = || anyhow::Ok(status(primary)?["failures"].as_u64().unwrap_or(0));
    let before = failures()?;
    // The agent wakes the archiver after each examination of the file, and the archiver then tries three times.
    wait_until("the refusal has been examined", TIMEOUT, || {
        Ok(later().is_some() || failures()? > before + 12)
    })?;
    assert_eq!(later(), None, "the cluster continues the drill's timeline");
    Ok(())
}

/// Once the agent can read the drill's history file, it must not skip it as a duplicate.
fn drill_made_readable(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let [a, b] = cluster.start()?;
    let backup = take_drill_timeline(cluster, &archive, &a, &b)?;
    wait_error(&b, "restore drill")?;
    // The shell reports a missing file with exit code 2.
    let command = format!("cat < {}/%f > %p", archive.directory().display());
    b.configure(json!({"postgresql": {"recovery_conf": {"restore_command": command}}}));
    b.cli(&["reload"])?.checked()?;
    wait_error(&b, "another server has archived its own timeline")?;
    wait_blocked(&archive, &b)?;
    fs::remove_file(archive.directory().join(DRILL))?;
    assert_eq!(restored_rows(&archive, &backup, &[&b, &a])?, "4");
    Ok(())
}

/// With `archive_mode = always`, the members' duplicates in an unreadable archive do not stop archiving.
fn always(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    cluster.parameters(json!({"archive_mode": "always"}));
    let [a, b] = cluster.start()?;
    a.sql("CREATE TABLE t (n int)")?;
    for (from, to) in [(&a, &b), (&b, &a)] {
        cluster.switchover(from, to)?;
        let last = write(to, 3)?;
        wait_until("the new timeline is archived", TIMEOUT, || Ok(archive.files().contains(&last)))?;
    }
    Ok(())
}

/// With `archive_mode = always`, a rewound primary does not archive its discarded WAL at a restartpoint during its start.
fn always_rewind(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    cluster.parameters(json!({"archive_mode": "always", "min_wal_size": "2MB", "max_wal_size": "8MB"}));
    let [a, b] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    write(&a, 1)?;
    a.sql_in("postgres", &["CHECKPOINT", "INSERT INTO t VALUES (1)"])?;
    b.wait_sql("SELECT count(*) FROM t", "2")?;
    cluster.wait_electable(&[&b])?;
    b.crash()?;
    a.sql("INSERT INTO t VALUES (2)")?;
    let diverged = a.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    a.crash()?;
    b.start()?;
    b.wait_ok("/primary")?;
    b.sql("CREATE TABLE filler (n int)")?;
    b.sql_in("postgres", &["INSERT INTO filler SELECT generate_series(1, 100000)", "CHECKPOINT"].repeat(6))?;
    a.start()?;
    cluster.wait_healthy()?;
    ensure!(a.has_logged_event("rewound"), "the former primary was not rewound");
    recycle(&b, &a)?;
    assert_eq!(restored_rows(&archive, &backup, &[&b, &a])?, "2");
    ensure!(!archive.files().contains(&diverged), "the archive has {diverged}, with discarded WAL");
    Ok(())
}

/// With `archive_mode = always`, a command that refuses every duplicate stalls the archiver of neither member, whichever is slower.
fn always_refusing(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let directory = archive.directory().display().to_string();
    let command = format!(
        "(test ! -f ../slow || sleep 0.2; test ! -f {directory}/%f && cp %p ../copy && mv ../copy {directory}/%f)"
    );
    cluster.parameters(json!({"archive_mode": "always", "archive_command": command}));
    let [a, b] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    for slow in [&b, &a] {
        slow.sh("touch slow")?;
        let first = write(&a, 4)?;
        let last = write(&a, 20)?;
        for node in [&a, &b] {
            let queued = format!(
                "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready' AND name < '{first}'"
            );
            wait_until("the duplicates have left the queue", TIMEOUT, || Ok(node.sql(&queued)? == "0"))?;
        }
        wait_until("the last segment is archived", TIMEOUT, || Ok(archive.files().contains(&last)))?;
        slow.sh("rm slow")?;
    }
    assert_eq!(archive.restore(&backup)?.sql("SELECT count(*) FROM t")?, "48");
    Ok(())
}

/// A timeline number that another server has archived is reported, and the next promotion skips it.
fn restore_drill(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    cluster.parameters(json!({"restore_command": archive.restore_command()}));
    let [a, b] = cluster.start()?;
    let backup = drill(&archive, &a)?;
    wait_error(&a, "another server has archived timeline 2")?;
    let reservation = || cluster.etcdctl(&["get", "/service/lab/primacy/pledge/@archive"]);
    wait_until("the number is reserved", TIMEOUT, || Ok(!reservation()?.is_empty()))?;
    cluster.switchover(&a, &b)?;
    assert!(write(&b, 1)?.starts_with("00000003"));
    assert_eq!(restored_rows(&archive, &backup, &[&b, &a])?, "2");
    Ok(())
}
