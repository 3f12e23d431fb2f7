//! Rewinds with spread checkpoints, recycled WAL, hostile session defaults and abandoned attempts.

use crate::common::{BIN, Node, as_postgres, join_as_standby, runtime, soon, start_new_primary};
use crate::rejoin::{assert_rejoins, diverged_pair, elect};
use primacy_postgres::{Error, Instant, Runner, TimelineHistory};
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

/// A server with 1 MB segments that keeps no WAL beyond its own needs.
pub(crate) fn without_spare_wal(name: &str) -> Node {
    let parameters = [("wal_keep_size", "0"), ("checkpoint_timeout", "1h"), ("log_checkpoints", "on")];
    Node::with(name, &["--wal-segsize=1"], &parameters)
}

pub(crate) fn switch_segments(node: &Node, count: usize) {
    node.query(&format!(
        "SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal() FROM generate_series(1, {count})"
    ));
}

pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = soon();
    while !condition() {
        assert!(Instant::now() < end, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn follower(name: &str, source: &Node) -> Node {
    join_as_standby(without_spare_wal(name), source, &TimelineHistory::new()).await
}

/// A diverged primary and its standby. Their last checkpoint spans 3 segments, and 12 more follow it.
async fn diverged_after_spread_checkpoint() -> (Node, Node) {
    let a = start_new_primary(without_spare_wal("a")).await;
    let b = follower("b", &a).await;
    a.query("CREATE TABLE t AS SELECT n, 'both' AS held FROM generate_series(1, 200000) AS n");
    let mut backup = Command::new(format!("{BIN}/pg_basebackup"));
    backup.args([
        "--checkpoint=spread",
        "-D-",
        "-Ft",
        "-Xfetch",
        "-Upostgres",
        "-p",
        &a.port.to_string(),
        "-h",
    ]);
    let mut backup = backup.arg(a.root.join("run")).stdout(Stdio::null()).spawn().unwrap();
    let log = || fs::read_to_string(a.postgres.log_path()).unwrap();
    until("the checkpoint starts", || log().contains("checkpoint starting: force wait")).await;
    switch_segments(&a, 3);
    a.query("ALTER SYSTEM SET checkpoint_completion_target = 0");
    a.query("SELECT pg_reload_conf()");
    assert!(backup.wait().unwrap().success());
    assert_eq!(a.query("SELECT checkpoint_lsn - redo_lsn > 2 ^ 21 FROM pg_control_checkpoint()"), "t");
    switch_segments(&a, 12);
    a.query("UPDATE t SET held = 'both' WHERE n = 1");
    let end = a.position().await;
    b.wait_for_wal(end).await;
    let confirmed =
        format!("SELECT restart_lsn - '0/0' >= {} FROM pg_replication_slots WHERE slot_name = 'b'", end.lsn);
    until("the slot has advanced", || a.query(&confirmed) == "t").await;
    b.postgres.stop_wal_sources(soon()).await.unwrap();
    a.query("UPDATE t SET held = 'lost' WHERE n < 100");
    (a, b)
}

async fn rewinds(target: &Node, source: &Node) {
    target.postgres.rewind(&source.upstream(), 2, || Ok(()), soon()).await.unwrap();
    assert!(!target.root.join("data.rewind-wal").exists());
    assert_rejoins(target, source).await;
}

#[test]
fn wal_from_the_redo_point_survives_a_rewind() {
    if as_postgres("rewind::wal_from_the_redo_point_survives_a_rewind") {
        runtime().block_on(async {
            let (a, b) = diverged_after_spread_checkpoint().await;
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            rewinds(&a, &b).await;
        });
    }
}

#[test]
fn recycled_wal_is_fetched_from_the_source() {
    if as_postgres("rewind::recycled_wal_is_fetched_from_the_source") {
        runtime().block_on(async {
            let (a, b) = diverged_after_spread_checkpoint().await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            b.query("SELECT pg_create_physical_replication_slot('a', true)");
            elect(&b).await;
            rewinds(&a, &b).await;
        });
    }
}

#[test]
fn recycled_wal_is_fetched_from_the_archive() {
    if as_postgres("rewind::recycled_wal_is_fetched_from_the_archive") {
        runtime().block_on(async {
            let (a, b) = diverged_after_spread_checkpoint().await;
            let archive = a.root.join("archive");
            fs::create_dir(&archive).unwrap();
            let current = a.segment(a.position().await.lsn);
            for segment in a.segments().iter().filter(|path| **path < current) {
                fs::copy(segment, archive.join(segment.file_name().unwrap())).unwrap();
            }
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            elect(&b).await;
            let without = a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await;
            assert!(matches!(without, Err(Error::Unrewindable(_))), "{without:?}");
            let a = a.reconfigured(|settings| {
                settings.restore_command = Some(format!("cp {}/%f %p", archive.display()))
            });
            rewinds(&a, &b).await;
        });
    }
}

#[test]
fn session_defaults_and_a_missing_template_do_not_block_a_rewind() {
    if as_postgres("rewind::session_defaults_and_a_missing_template_do_not_block_a_rewind") {
        runtime().block_on(async {
            let a = start_new_primary(without_spare_wal("a")).await;
            a.query(
                "ALTER DATABASE template1 RENAME TO renamed; CREATE ROLE nobody; GRANT nobody TO rewinder",
            );
            for default in [
                "role = nobody",
                "statement_timeout = 1",
                "idle_session_timeout = 1",
                "default_transaction_read_only = on",
                "local_preload_libraries = missing",
            ] {
                a.query(&format!("ALTER ROLE rewinder SET {default}"));
            }
            let (a, b) = diverged_pair(a, "b").await;
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            rewinds(&a, &b).await;
        });
    }
}

/// Returns a standby that was recovered for a rewind that did not begin, and its former primary, which leads timeline 3
/// with other records at the positions of that recovery's checkpoints.
async fn abandoned_rewind() -> (Node, Node) {
    let a = start_new_primary(without_spare_wal("a")).await;
    let c = follower("c", &a).await;
    let (a, b) = diverged_pair(a, "b").await;
    c.wait_for_wal(a.position().await).await;
    c.runner.kill_all().await.unwrap();
    let received = c.inspected().await.position;
    a.query("UPDATE t SET held = 'acknowledged'");
    elect(&b).await;
    let abandon = || Err(std::io::Error::other("abandoned"));
    let error = c.postgres.rewind(&b.upstream(), 2, abandon, soon()).await.unwrap_err();
    assert!(error.to_string().ends_with("abandoned"), "{error}");
    let recovered = c.inspected().await.position;
    assert!(
        received < recovered && recovered < a.position().await,
        "the recovered position appears to lie within a's history"
    );
    a.postgres.stop(&a.runner, soon()).await.unwrap();
    a.postgres.start_standby(&a.runner, soon()).await.unwrap();
    a.postgres.promote(3, soon()).await.unwrap();
    a.postgres.checkpoint(soon()).await.unwrap();
    // Nothing is remembered in memory, as after a crash of the agent.
    (c.reconfigured(|_| ()), a)
}

#[test]
fn local_wal_of_an_abandoned_rewind_never_starts_as_a_standby() {
    if as_postgres("rewind::local_wal_of_an_abandoned_rewind_never_starts_as_a_standby") {
        runtime().block_on(async {
            let (c, _a) = abandoned_rewind().await;
            let error = c.postgres.start_standby(&c.runner, soon()).await.unwrap_err();
            assert!(error.to_string().contains("abandoned rewind"), "{error}");
            assert!(!c.runner.is_running() && !c.inspected().await.signal);
        });
    }
}

#[test]
fn local_wal_before_the_divergence_point_is_not_rewound() {
    if as_postgres("rewind::local_wal_before_the_divergence_point_is_not_rewound") {
        runtime().block_on(async {
            let (c, a) = abandoned_rewind().await;
            let result = c.postgres.rewind(&a.upstream(), 3, || Ok(()), soon()).await;
            assert!(
                matches!(&result, Err(Error::Unrewindable(why)) if why.contains("local WAL")),
                "{result:?}"
            );
        });
    }
}

/// Attempts a rewind that is abandoned just before `pg_rewind`, and returns whether crash recovery has written WAL.
async fn recovers_before_rewind(target: &Node, source: &Node) -> bool {
    let before = target.inspected().await.position;
    let abandon = || Err(std::io::Error::other("abandoned"));
    let error = target.postgres.rewind(&source.upstream(), 2, abandon, soon()).await.unwrap_err();
    assert!(error.to_string().ends_with("abandoned"), "{error}");
    target.inspected().await.position > before
}

#[test]
fn primary_that_recovered_as_a_standby_is_not_recovered_again() {
    if as_postgres("rewind::primary_that_recovered_as_a_standby_is_not_recovered_again") {
        runtime().block_on(async {
            let (a, b) = diverged_after_spread_checkpoint().await;
            a.runner.kill_all().await.unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            elect(&b).await;
            assert!(!recovers_before_rewind(&a, &b).await);
            rewinds(&a, &b).await;
        });
    }
}

/// `pg_rewind` starts from the last common checkpoint record, although the standby has written no pages for it.
#[test]
fn standby_that_skipped_a_restartpoint_is_recovered() {
    if as_postgres("rewind::standby_that_skipped_a_restartpoint_is_recovered") {
        runtime().block_on(async {
            let a = start_new_primary(without_spare_wal("a")).await;
            let b = follower("b", &a).await;
            let c = follower("c", &a).await;
            a.query("CREATE TABLE dropped AS SELECT 1 AS n; CREATE TABLE t AS SELECT 1 AS n, 'both' AS held");
            a.query("CREATE TABLE early AS SELECT 'old' AS held");
            a.query("CHECKPOINT");
            wait_for_replay(&c, &a).await;
            c.query("CHECKPOINT");
            // Without a full-page image, a second replay lacks this page until the table is dropped.
            set_full_page_writes(&a, "off").await;
            a.query("INSERT INTO dropped VALUES (2)");
            set_full_page_writes(&a, "on").await;
            for statement in ["UPDATE early SET held = 'new'", "CHECKPOINT", "DROP TABLE dropped"] {
                a.query(statement);
            }
            b.wait_for_wal(a.position().await).await;
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            a.query("UPDATE t SET held = 'lost'");
            wait_for_replay(&c, &a).await;
            a.runner.kill_all().await.unwrap();
            c.runner.kill_all().await.unwrap();
            c.postgres.start_standby(&c.runner, soon()).await.unwrap();
            until("the second replay ends", || c.query("SELECT held FROM t") == "lost").await;
            c.postgres.stop(&c.runner, soon()).await.unwrap();
            elect(&b).await;
            let recovered = recovers_before_rewind(&c, &b).await;
            rewinds(&c, &b).await;
            assert_eq!((c.query("SELECT held FROM early").as_str(), recovered), ("new", true));
        });
    }
}

async fn wait_for_replay(standby: &Node, primary: &Node) {
    let replayed =
        format!("SELECT pg_last_wal_replay_lsn() >= '{}'", primary.query("SELECT pg_current_wal_lsn()"));
    until("the WAL is replayed", || standby.query(&replayed) == "t").await;
}

/// Returns when the checkpointer has logged the change.
async fn set_full_page_writes(node: &Node, value: &str) {
    node.query(&format!("ALTER SYSTEM SET full_page_writes = {value}"));
    let position = || node.query("SELECT pg_current_wal_insert_lsn()");
    let before = position();
    node.query("SELECT pg_reload_conf()");
    until("the change is logged", || position() != before).await;
}
