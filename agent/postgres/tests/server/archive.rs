//! Archiving WAL, and restoring it from the archive.

use crate::common::{Node, as_postgres, join_as_standby, primary, runtime, soon, standby, start_new_primary};
use primacy_postgres::{Instant, Position, Runner, TimelineHistory, Upstream};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// An archive directory that outlives the members.
struct Archive(PathBuf);

impl Archive {
    fn new(name: &str) -> Archive {
        let directory = std::env::temp_dir().join(format!("primacy-archive-{}-{name}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        Archive(directory)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// An `archive_command` that never overwrites a file.
    fn command(&self) -> String {
        format!("test ! -e {0}/%f && cp %p {0}/%f.new && mv {0}/%f.new {0}/%f", self.0.display())
    }

    /// A node that archives to this directory and retains WAL only for its slots.
    fn node(&self, name: &str) -> Node {
        let command = self.command();
        let parameters =
            [("archive_mode", "on"), ("archive_command", command.as_str()), ("wal_keep_size", "0")];
        Node::with(name, &["--wal-segsize=1"], &parameters)
    }

    /// A primary that archives to this directory.
    async fn primary(&self, name: &str) -> Node {
        let node = start_new_primary(self.node(name)).await;
        node.postgres.enable_archiving(soon()).await.unwrap();
        node
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let end = soon();
    while !holds() {
        assert!(Instant::now() < end, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Writes WAL until the node has removed this segment. From now on, any checkpoint can invalidate the node's slots.
async fn recycle(node: &Node, segment: &Path) {
    node.run_sql("ALTER SYSTEM SET max_slot_wal_keep_size = 0").await;
    node.run_sql("SELECT pg_reload_conf()").await;
    let end = soon();
    while segment.exists() {
        assert!(Instant::now() < end, "the server has not removed {}", segment.display());
        node.run_sql("SELECT pg_logical_emit_message(false, 'x', repeat('x', 2000000))").await;
        node.run_sql("SELECT pg_switch_wal()").await;
        node.run_sql("CHECKPOINT").await;
    }
}

fn first_timeline() -> TimelineHistory {
    TimelineHistory::from([(1, Position::default())])
}

#[test]
fn restores_missing_wal_but_no_unelected_timeline() {
    if as_postgres("archive::restores_missing_wal_but_no_unelected_timeline") {
        runtime().block_on(async {
            let archive = Archive::new("a");
            let a = archive.primary("a").await;
            let directory = archive.0.display();
            let restore = format!("echo %r 100%% >> {directory}/asked; cp \"{directory}/%f\" '%p'");
            let b = Node::new("b").reconfigured(|settings| settings.restore_command = Some(restore));
            let b = join_as_standby(b, &a, &first_timeline()).await;
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            a.wait_for_standbys(&[]).await;
            recycle(&a, &a.segment(b.inspected().await.position.lsn)).await;
            // The leader's agent replaces an invalidated slot, which PostgreSQL 18 does not let a standby use.
            a.postgres.ensure_physical_slots(&["b".to_owned()].into(), soon()).await.unwrap();

            // The archive gets the history file of a later promotion that no election authorized.
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000)").await;
            let fork = a.position().await.lsn;
            let history = format!("1\t{:X}/{:X}\tx\n", fork >> 32, fork & 0xffff_ffff);
            fs::write(archive.file("00000002.history"), history).unwrap();

            // While only the archive is available, the standby searches it for the newest timeline.
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert_eq!(b.query("SHOW restore_command"), "");
            let unreachable = Upstream { host: "127.0.0.1".into(), port: 9 };
            b.postgres.follow(&unreachable, &first_timeline(), soon()).await.unwrap();
            let log = || fs::read_to_string(b.root.join("run/postgres.log")).unwrap();
            until("the standby has searched the archive", || log().matches("could not connect").count() > 2)
                .await;
            // Had the standby restored that history file, it would request timeline 2 from its source when it
            // reconnects.
            for source in [a.upstream(), unreachable, a.upstream()] {
                a.run_sql("INSERT INTO t SELECT generate_series(1, 1000)").await;
                b.postgres.follow(&source, &first_timeline(), soon()).await.unwrap();
                if source == a.upstream() {
                    b.wait_for_wal(a.position().await).await;
                } else {
                    a.wait_for_standbys(&[]).await;
                }
            }
            assert_eq!(b.query("SELECT count(*) FROM t"), "4000");
            let asked = fs::read_to_string(archive.file("asked")).unwrap();
            assert!(asked.lines().all(|line| line.len() == 29 && line.ends_with(" 100%")), "{asked}");
            assert!(asked.lines().count() > 1);
        });
    }
}

#[test]
fn diverged_wal_of_an_old_primary_is_not_restored() {
    if as_postgres("archive::diverged_wal_of_an_old_primary_is_not_restored") {
        runtime().block_on(async {
            let archive = Archive::new("l");
            let a = archive.primary("l").await;
            let b = join_as_standby(archive.node("m"), &a, &first_timeline()).await;
            let restore = format!("cp {}/%f %p", archive.0.display());
            let c = Node::new("n").reconfigured(|settings| settings.restore_command = Some(restore));
            let c = join_as_standby(c, &a, &first_timeline()).await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000)").await;
            for node in [&b, &c] {
                node.wait_for_wal(a.position().await).await;
            }
            c.postgres.stop(&c.runner, soon()).await.unwrap();
            let fork = b.sealed_position(soon()).await;
            b.postgres.promote(2, soon()).await.unwrap();
            let history = b.postgres.probe(soon()).await.unwrap().forks;

            // The old primary keeps writing, and archives its diverged version of the segment.
            a.run_sql("INSERT INTO t SELECT generate_series(1, 1000)").await;
            a.run_sql("SELECT pg_switch_wal()").await;
            let tail = a.segment(fork.lsn).file_name().unwrap().to_str().unwrap().to_owned();
            until("the tail is archived", || archive.file(&tail).exists()).await;
            c.postgres.start_standby(&c.runner, soon()).await.unwrap();
            let unreachable = Upstream { host: "127.0.0.1".into(), port: 9 };
            c.postgres.follow(&unreachable, &history, soon()).await.unwrap();
            let log = || fs::read_to_string(c.root.join("run/postgres.log")).unwrap();
            until("the standby has searched the archive", || log().matches("could not connect").count() > 2)
                .await;
            assert_eq!(c.position().await, fork);

            b.postgres.enable_archiving(soon()).await.unwrap();
            b.run_sql("DELETE FROM t").await;
            recycle(&b, &b.root.join("data/pg_wal").join(tail.replacen('1', "2", 1))).await;
            c.postgres.follow(&b.upstream(), &history, soon()).await.unwrap();
            c.wait_for_wal(b.position().await).await;
            assert_eq!(c.query("SELECT count(*) FROM t"), "0");
        });
    }
}

/// A clone gets only the history file of the newest timeline.
#[test]
fn standby_follows_a_cloned_primary_across_skipped_timelines() {
    if as_postgres("archive::standby_follows_a_cloned_primary_across_skipped_timelines") {
        runtime().block_on(async {
            let archive = Archive::new("p");
            let a = archive.primary("p").await;
            let restore = format!("cp {}/%f %p", archive.0.display());
            let away = Node::new("q").reconfigured(|settings| settings.restore_command = Some(restore));
            let away = join_as_standby(away, &a, &first_timeline()).await;
            let b = join_as_standby(archive.node("r"), &a, &first_timeline()).await;
            away.postgres.stop(&away.runner, soon()).await.unwrap();
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            b.postgres.promote(3, soon()).await.unwrap();
            b.postgres.enable_archiving(soon()).await.unwrap();
            let history = b.postgres.probe(soon()).await.unwrap().forks;
            let c = join_as_standby(archive.node("s"), &b, &history).await;
            let history_of_3 =
                |node: &Node| fs::read(node.root.join("data/pg_wal/00000003.history")).unwrap();
            let truth = history_of_3(&b);
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            c.postgres.promote(5, soon()).await.unwrap();
            let d =
                join_as_standby(archive.node("t"), &c, &c.postgres.probe(soon()).await.unwrap().forks).await;
            assert_eq!(history_of_3(&d), truth, "the ancestor's history file is derived from the newest one");
            c.postgres.enable_archiving(soon()).await.unwrap();

            let history = c.postgres.probe(soon()).await.unwrap().forks;
            assert!(history.keys().eq(&[1, 3, 5]), "{history:?}");
            away.postgres.start_standby(&away.runner, soon()).await.unwrap();
            away.postgres.follow(&c.upstream(), &history, soon()).await.unwrap();
            away.wait_for_wal(c.position().await).await;
        });
    }
}

#[test]
fn stopping_wal_sources_interrupts_restore_command() {
    if as_postgres("archive::stopping_wal_sources_interrupts_restore_command") {
        runtime().block_on(async {
            let archive = Archive::new("c");
            let a = archive.primary("c").await;
            let directory = archive.0.display();
            let restore = format!(
                "touch {directory}/asked; until test -e {directory}/go; do sleep 0.05; done; cp {directory}/%f %p"
            );
            let b = Node::new("d").reconfigured(|settings| settings.restore_command = Some(restore));
            fs::write(archive.file("go"), "").unwrap();
            let b = join_as_standby(b, &a, &first_timeline()).await;
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000)").await;
            a.run_sql("SELECT pg_switch_wal()").await;
            let name =
                a.segment(b.inspected().await.position.lsn).file_name().unwrap().to_str().unwrap().to_owned();
            until("the segment is archived", || archive.file(&name).exists()).await;
            for name in ["go", "asked"] {
                drop(fs::remove_file(archive.file(name)));
            }

            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            b.postgres.follow(&a.upstream(), &first_timeline(), soon()).await.unwrap();
            until("restore_command runs", || archive.file("asked").exists()).await;
            // The hanging command is ended, and nothing arrives afterwards.
            let closed = b.sealed_position(soon()).await;
            fs::write(archive.file("go"), "").unwrap();
            a.run_sql("SELECT pg_switch_wal()").await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert_eq!(b.position().await, closed);
        });
    }
}

#[test]
fn position_includes_restored_wal_before_replay() {
    if as_postgres("archive::position_includes_restored_wal_before_replay") {
        runtime().block_on(async {
            let archive = Archive::new("e");
            let a = archive.primary("e").await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            let restore = format!("cp {}/%f %p", archive.0.display());
            let b = Node::with("f", &[], &[("max_standby_archive_delay", "-1")]);
            let b = b.reconfigured(|settings| settings.restore_command = Some(restore));
            let b = join_as_standby(b, &a, &first_timeline()).await;
            a.run_sql("INSERT INTO t VALUES (0)").await;
            b.wait_for_wal(a.position().await).await;
            let mut reader = b.session("BEGIN; SELECT count(*) FROM t; SELECT pg_sleep(600)");
            until("the reader holds its lock", || {
                b.query("SELECT count(*) FROM pg_locks WHERE relation = 't'::regclass") != "0"
            })
            .await;

            // From here on, WAL comes only from the archive.
            let unreachable = Upstream { host: "127.0.0.1".into(), port: 9 };
            b.postgres.follow(&unreachable, &first_timeline(), soon()).await.unwrap();
            a.wait_for_standbys(&[]).await;
            a.run_sql("TRUNCATE t").await;
            a.run_sql("INSERT INTO t SELECT generate_series(1, 1000)").await;
            let end = a.position().await;
            a.run_sql("SELECT pg_switch_wal()").await;
            let blocked = "SELECT count(*) FROM pg_stat_activity \
                           WHERE backend_type = 'startup' AND wait_event_type = 'Lock'";
            until("the replay waits for the reader", || b.query(blocked) == "1").await;
            let probe = b.postgres.probe(soon()).await.unwrap();
            assert!(probe.replayed < end.lsn && probe.position >= end, "{probe:?} below {end:?}");
            assert!(b.sealed_position(soon()).await >= end);
            reader.kill().unwrap();
            reader.wait().unwrap();
        });
    }
}

#[test]
fn new_timeline_is_archived_only_after_archiving_is_enabled() {
    if as_postgres("archive::new_timeline_is_archived_only_after_archiving_is_enabled") {
        runtime().block_on(async {
            let archive = Archive::new("g");
            let command = archive.command();
            let parameters = [("archive_mode", "on"), ("archive_command", command.as_str())];
            let a = primary("g").await;
            let b = join_as_standby(Node::with("h", &[], &parameters), &a, &first_timeline()).await;
            let early = b.postgres.enable_archiving(soon()).await.unwrap_err().to_string();
            assert_eq!(early, "cannot enable archiving: the server is a standby");
            a.run_sql("CREATE TABLE t()").await;
            b.wait_for_wal(a.position().await).await;
            // The standby is promoted while it is still streaming.
            b.postgres.promote(2, soon()).await.unwrap();
            let waits = |count: usize| {
                let log = fs::read_to_string(b.root.join("run/postgres.log")).unwrap();
                log.matches(" enabled, yet").count() >= count
            };
            until("the archiver has run", || waits(1)).await;
            b.run_sql("SELECT pg_switch_wal()").await;
            until("the archiver has run again", || waits(2)).await;
            assert_eq!(archive.names(), [""; 0]);

            b.postgres.enable_archiving(soon()).await.unwrap();
            let all = ["000000010000000000000003.partial", "00000002.history", "000000020000000000000003"];
            until("all is archived", || archive.names() == all).await;
            assert_eq!(b.query("SELECT failed_count FROM pg_stat_archiver"), "0");

            // Every start suspends archiving, whatever the earlier state.
            b.runner.kill_all().await.unwrap();
            b.postgres.start_primary(&b.runner, soon()).await.unwrap();
            b.run_sql("CREATE TABLE u()").await;
            b.run_sql("SELECT pg_switch_wal()").await;
            until("the archiver has run once more", || waits(3)).await;
            assert_eq!(archive.names(), all);
            b.postgres.enable_archiving(soon()).await.unwrap();
            until("the rest is archived", || archive.names().len() > all.len()).await;
            // A start as a standby also suspends archiving.
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert_eq!(b.query("SHOW archive_command"), "");
        });
    }
}

#[test]
fn archived_history_file_does_not_affect_the_promotion_timeline() {
    if as_postgres("archive::archived_history_file_does_not_affect_the_promotion_timeline") {
        runtime().block_on(async {
            let archive = Archive::new("i");
            let a = primary("i").await;
            let restore = format!("cp {}/%f %p", archive.0.display());
            let b = Node::new("j").reconfigured(|settings| settings.restore_command = Some(restore));
            let b = join_as_standby(b, &a, &first_timeline()).await;
            fs::write(archive.file("00000002.history"), "1\t0/FF000000\tx\n").unwrap();
            b.postgres.promote(2, soon()).await.unwrap();
            assert_eq!(b.position().await.timeline, 2);
            standby("k", &b).await;
        });
    }
}

#[test]
fn wal_that_a_primary_had_not_archived_is_kept_when_it_returns_as_a_standby() {
    if as_postgres("archive::wal_that_a_primary_had_not_archived_is_kept_when_it_returns_as_a_standby") {
        runtime().block_on(async {
            let slow = [("archive_mode", "on"), ("archive_command", "false")];
            let a = start_new_primary(Node::with("u", &["--wal-segsize=1"], &slow)).await;
            a.postgres.enable_archiving(soon()).await.unwrap();
            let b = standby("w", &a).await;
            let segment = a.segment(a.position().await.lsn);
            a.run_sql("SELECT pg_logical_emit_message(false, 'x', repeat('x', 2000000))").await;
            a.run_sql("SELECT pg_switch_wal()").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            assert_eq!(b.position().await, a.inspected().await.position);

            // A spool that cannot be written does not prevent the start, so the node could still become the
            // primary again.
            let kept = a.postgres.unarchived_dir().unwrap();
            fs::write(&kept, "").unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            a.postgres.follow(&b.upstream(), &first_timeline(), soon()).await.unwrap_err();
            assert_eq!(a.query("SHOW primary_conninfo"), "", "streaming would recycle the unarchived WAL");
            fs::remove_file(&kept).unwrap();
            a.postgres.follow(&b.upstream(), &first_timeline(), soon()).await.unwrap();
            assert_eq!(
                fs::read(kept.join(segment.file_name().unwrap())).unwrap(),
                fs::read(segment).unwrap()
            );

            // A node that was already a standby has no WAL of its own to spool.
            fs::remove_dir_all(&kept).unwrap();
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            a.postgres.follow(&b.upstream(), &first_timeline(), soon()).await.unwrap();
            assert!(!kept.exists());
        });
    }
}

#[test]
fn former_primary_starts_without_an_archive_status_directory() {
    if as_postgres("archive::former_primary_starts_without_an_archive_status_directory") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("y")).await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            fs::remove_dir_all(a.root.join("data/pg_wal/archive_status")).unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
        });
    }
}
