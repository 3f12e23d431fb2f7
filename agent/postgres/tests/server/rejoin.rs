//! Rewinding diverged members.

mod host_files;

use crate::common::{
    BIN, Node, as_postgres, primary, process, runtime, soon, stalling_proxy, standby, start_new_primary,
};
use primacy_postgres::{Error, Instant, Postgres, Runner, TimelineHistory, Upstream};
use rustix::process::{Signal, kill_process};
use serde_json::json;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Returns a primary and a standby that lacks the primary's last update, and is about to be promoted.
pub(crate) async fn diverged_pair(old: Node, name: &str) -> (Node, Node) {
    let elected = standby(name, &old).await;
    old.query("CREATE TABLE t AS SELECT n, 'both' AS held FROM generate_series(1, 20000) AS n");
    elected.wait_for_wal(old.position().await).await;
    elected.postgres.stop_wal_sources(soon()).await.unwrap();
    old.query("UPDATE t SET held = 'lost' WHERE n % 2 = 0");
    (old, elected)
}

pub(crate) async fn elect(node: &Node) {
    node.postgres.promote(2, soon()).await.unwrap();
    node.postgres.checkpoint(soon()).await.unwrap();
    node.query("UPDATE t SET held = 'won' WHERE n % 3 = 0");
}

/// Starts a rewound node, makes it follow `source`, and checks that both have the same rows.
pub(crate) async fn assert_rejoins(node: &Node, source: &Node) {
    node.postgres.start_standby(&node.runner, soon()).await.unwrap();
    node.postgres.follow(&source.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
    node.wait_for_wal(source.position().await).await;
    let sql = "SELECT count(*), sum(hashtext(t::text)) FROM t WHERE held <> 'lost'";
    assert_eq!(node.query(sql), source.query(sql));
    assert_eq!(node.query("SELECT count(*) FROM t WHERE held = 'lost'"), "0");
}

#[test]
fn crashed_primary_is_rewound_and_keeps_its_own_configuration() {
    if as_postgres("rejoin::crashed_primary_is_rewound_and_keeps_its_own_configuration") {
        runtime().block_on(async {
            // The old primary keeps no more WAL than its own recovery needs.
            let a = start_new_primary(Node::with("a", &["--wal-segsize=1"], &[("wal_keep_size", "0")])).await;
            let (a, b) = diverged_pair(a, "b").await;
            for (node, name) in [(&a, "a"), (&b, "b")] {
                fs::write(node.root.join("data/pg_ident.conf"), format!("# {name}\n")).unwrap();
                node.query(&format!("ALTER SYSTEM SET cluster_name = '{name}'"));
                node.query(&format!("SELECT pg_create_physical_replication_slot('of_{name}')"));
            }
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            fs::write(b.root.join("data/recovery.signal"), "").unwrap();
            fs::write(b.root.join("data/primacy.source.conf"), "primary_conninfo = 'host=of_b'\n").unwrap();
            // The source takes writes throughout the rewind.
            let busy = "DO $$ BEGIN FOR i IN 1..100000 LOOP UPDATE t SET held = 'won' WHERE n = 3; COMMIT; END LOOP; END $$";
            let mut busy = b.psql(busy).stderr(Stdio::null()).spawn().unwrap();
            a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await.unwrap();
            busy.kill().unwrap();
            busy.wait().unwrap();

            assert_eq!((a.postgres.identity(), a.postgres.progress()), (None, None));
            let found = a.inspected().await;
            assert!(found.signal && found.position.timeline == 2, "{found:?}");
            let text = |name: &str| fs::read_to_string(a.root.join("data").join(name)).unwrap();
            assert_eq!(text("pg_ident.conf"), "# a\n");
            assert!(text("postgresql.auto.conf").contains("'a'"));
            assert!(!text("primacy.source.conf").contains("of_b"));
            for name in ["recovery.signal", "postmaster.pid", "postmaster.opts", "pg_wal/primacy-fetched"] {
                assert!(!a.root.join("data").join(name).exists(), "{name}");
            }
            assert_rejoins(&a, &b).await;
            assert_eq!(a.query("SELECT count(*) FROM pg_replication_slots"), "0");
        });
    }
}

/// Releases of `pg_rewind` before 2025 deleted WAL that the source had recycled, even if recovery needed it.
/// The rewound server then could not start.
#[test]
fn rewind_keeps_wal_that_the_source_has_recycled() {
    if as_postgres("rejoin::rewind_keeps_wal_that_the_source_has_recycled") {
        runtime().block_on(async {
            let parameters = [("max_wal_size", "1GB"), ("autovacuum", "off")];
            let a = start_new_primary(Node::with("aa", &["--wal-segsize=1"], &parameters)).await;
            let b = standby("ab", &a).await;
            for set in ["wal_keep_size = 0", "min_wal_size = '2MB'"] {
                b.query(&format!("ALTER SYSTEM SET {set}"));
            }
            b.query("SELECT pg_reload_conf()");
            // Both servers share several segments of WAL after the last checkpoint.
            a.query("CHECKPOINT");
            let common = a.segment(a.position().await.lsn);
            a.query("CREATE TABLE t AS SELECT n, 'both' AS held FROM generate_series(1, 60000) AS n");
            b.wait_for_wal(a.position().await).await;
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            a.query("UPDATE t SET held = 'lost' WHERE n % 2 = 0");
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            let name = common.file_name().unwrap();
            assert!(!b.root.join("data/pg_wal").join(name).exists(), "the source has recycled {name:?}");
            a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await.unwrap();
            assert!(common.exists(), "recovery begins there");
            assert_rejoins(&a, &b).await;
        });
    }
}

#[test]
fn diverged_standbys_are_rewound_after_any_kind_of_shutdown() {
    if as_postgres("rejoin::diverged_standbys_are_rewound_after_any_kind_of_shutdown") {
        runtime().block_on(async {
            let a = primary("c").await;
            let [stopped, crashed, delayed] =
                [standby("d", &a).await, standby("e", &a).await, standby("f", &a).await];
            // WAL that was received but not replayed must be discarded too.
            delayed.query("ALTER SYSTEM SET recovery_min_apply_delay = '1h'");
            delayed.query("SELECT pg_reload_conf()");
            let (a, b) = diverged_pair(a, "g").await;
            let nodes = [&stopped, &crashed, &delayed];
            for node in nodes {
                node.wait_for_wal(a.position().await).await;
            }
            stopped.postgres.stop(&stopped.runner, soon()).await.unwrap();
            crashed.runner.kill_all().await.unwrap();
            delayed.postgres.stop(&delayed.runner, soon()).await.unwrap();
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            fs::remove_file(delayed.root.join("data/postgresql.auto.conf")).unwrap();
            for node in nodes {
                node.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await.unwrap();
                assert_rejoins(node, &b).await;
            }
        });
    }
}

fn unfit(refused: Result<(), Error>) -> String {
    match refused {
        Err(Error::Unfit(why)) => why,
        other => panic!("{other:?}"),
    }
}

fn unrewindable(refused: Result<(), Error>) -> String {
    match refused {
        Err(Error::Unrewindable(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn rewind_refuses_an_unusable_source() {
    if as_postgres("rejoin::rewind_refuses_an_unusable_source") {
        runtime().block_on(async {
            let never = || panic!("an impossible rewind was started");
            let (a, b) = diverged_pair(primary("h").await, "i").await;
            assert_eq!(
                unfit(a.postgres.rewind(&b.upstream(), 2, never, soon()).await),
                "cannot rewind while PostgreSQL is running"
            );
            a.runner.kill_all().await.unwrap();
            let refused = unfit(a.postgres.rewind(&b.upstream(), 2, never, soon()).await);
            assert!(refused.ends_with("it is in recovery"), "{refused}");

            // PostgreSQL 19 needs its checkpointer for the promotion. The checkpoint that follows is spread over many seconds.
            let checkpointer = process(&b, "checkpointer");
            b.postgres.promote(2, soon()).await.unwrap();
            kill_process(checkpointer, Signal::STOP).unwrap();
            let refused = unfit(a.postgres.rewind(&b.upstream(), 2, never, soon()).await);
            assert!(refused.ends_with("it has no checkpoint on timeline 2 yet"), "{refused}");
            kill_process(checkpointer, Signal::CONT).unwrap();

            let unrelated = primary("j").await;
            let refused = unfit(a.postgres.rewind(&unrelated.upstream(), 2, never, soon()).await);
            assert!(refused.contains("its system identifier is"), "{refused}");
            let unreachable = Upstream { host: "127.0.0.1".into(), port: 9 };
            let away = a.postgres.rewind(&unreachable, 2, never, soon()).await;
            assert!(matches!(away, Err(Error::Program { program: "psql", .. })), "{away:?}");

            b.query("REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder");
            b.postgres.checkpoint(soon()).await.unwrap();
            // Give the superuser a wrong password, so that the rewind cannot fall back to that role.
            let limited = a.with_settings(|settings| settings.superuser.password = Some("wrong".into()));
            let refused = unfit(limited.rewind(&b.upstream(), 2, never, soon()).await);
            assert!(refused.contains("may not read files") && refused.contains("GRANT EXECUTE"), "{refused}");
            assert_eq!(a.postgres.identity(), Some(json!({"copy": 1})), "the data directory is unchanged");
            b.postgres.prepare_roles(soon()).await.unwrap();
            // Make the source's WAL end at a segment boundary, and stop the background writer from adding to
            // it.
            kill_process(process(&b, "background writer"), Signal::STOP).unwrap();
            b.query("SELECT pg_switch_wal()");
            a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await.unwrap();
            kill_process(process(&b, "background writer"), Signal::CONT).unwrap();
            assert_rejoins(&a, &b).await;
        });
    }
}

#[test]
fn permanent_failures_are_reported_as_unrewindable() {
    if as_postgres("rejoin::permanent_failures_are_reported_as_unrewindable") {
        runtime().block_on(async {
            for (name, initdb, parameter, why) in [
                ("k", Some("--no-data-checksums"), ("wal_log_hints", "off"), Some("wal_log_hints")),
                ("m", Some("--data-checksums"), ("wal_log_hints", "off"), None),
                ("o", None, ("full_page_writes", "off"), Some("full_page_writes")),
            ] {
                let a = start_new_primary(Node::with(name, initdb.as_slice(), &[parameter])).await;
                a.query("CHECKPOINT");
                let (a, b) = diverged_pair(a, &format!("{name}2")).await;
                a.runner.kill_all().await.unwrap();
                elect(&b).await;
                let done = a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await;
                match why {
                    Some(why) => assert!(unrewindable(done).contains(why)),
                    None => done.unwrap(),
                }
            }
            // The WAL before the divergence point is gone. The source is still usable, so the failure is
            // permanent.
            let (a, b) =
                diverged_pair(start_new_primary(Node::with("l", &["--wal-segsize=1"], &[])).await, "l2")
                    .await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            elect(&b).await;
            let last = a.segment(a.inspected().await.position.lsn);
            for segment in a.segments().iter().filter(|path| **path < last) {
                fs::remove_file(segment).unwrap();
            }
            let refused = unrewindable(a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await);
            assert!(refused.starts_with("pg_rewind failed"), "{refused}");
            assert_eq!(a.postgres.identity(), Some(json!({"copy": 1})), "the data directory is unchanged");

            let a = primary("p").await;
            let b = Node::new("q");
            b.postgres.clone_from(&a.upstream(), &json!({"copy": 2}), soon()).await.unwrap();
            let refused = unrewindable(b.postgres.rewind(&a.upstream(), 1, || Ok(()), soon()).await);
            assert!(refused.contains("never started"), "{refused}");
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            let refused = unrewindable(b.postgres.rewind(&a.upstream(), 1, || Ok(()), soon()).await);
            assert!(refused.contains("the same timeline, 1"), "{refused}");
        });
    }
}

/// The command lines of the processes that have the node's data directory as an argument.
fn processes_on(node: &Node) -> Vec<String> {
    let data = node.root.join("data").to_string_lossy().into_owned();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
    let transit = format!("{data}.transit");
    lines.filter(|line| line.split('\0').any(|word| word == data || word == transit)).collect()
}

#[test]
fn interrupted_rewind_leaves_no_process() {
    if as_postgres("rejoin::interrupted_rewind_leaves_no_process") {
        runtime().block_on(async {
            let (a, b) = diverged_pair(primary("r").await, "s").await;
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            let short_stall: Postgres = a.with_settings(|settings| settings.stall = Duration::from_secs(5));
            let frozen = short_stall.rewind(&stalling_proxy(&b, 0), 2, || Ok(()), soon()).await;
            assert!(matches!(frozen, Err(Error::TimedOut("psql"))), "{frozen:?}");
            // The connection stalls while `pg_rewind` fetches the file list.
            let stalled = short_stall.rewind(&stalling_proxy(&b, 16 << 10), 2, || Ok(()), soon()).await;
            assert!(matches!(stalled, Err(Error::Stalled("rewind"))), "{stalled:?}");
            assert_eq!(a.postgres.identity(), Some(json!({"copy": 1})));

            let half = stalling_proxy(&b, 4 << 20);
            let mut running = Box::pin(a.postgres.rewind(&half, 2, || Ok(()), soon()));
            loop {
                tokio::select! {
                    biased;
                    ended = &mut running => panic!("{ended:?}"),
                    () = tokio::time::sleep(Duration::from_millis(20)) => {}
                }
                if a.postgres.progress().is_some_and(|progress| progress.total_bytes.is_some()) {
                    break;
                }
            }
            assert_eq!(processes_on(&a).len(), 1);
            drop(running);
            let until = soon();
            while !processes_on(&a).is_empty() {
                assert!(Instant::now() < until, "{:?}", processes_on(&a));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert_eq!(a.postgres.progress(), None);
        });
    }
}

#[test]
fn a_rewind_that_stops_half_way_is_not_tried_again() {
    if as_postgres("rejoin::a_rewind_that_stops_half_way_is_not_tried_again") {
        runtime().block_on(async {
            let (a, b) = diverged_pair(primary("t").await, "u").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            elect(&b).await;
            let short_stall: Postgres = a.with_settings(|settings| settings.stall = Duration::from_secs(5));
            let why =
                unrewindable(short_stall.rewind(&stalling_proxy(&b, 4 << 20), 2, || Ok(()), soon()).await);
            assert!(why.contains("rewind: stalled without progress"), "{why}");
        });
    }
}

#[test]
fn agent_crash_during_recovery_keeps_the_standby_marker() {
    if as_postgres("rejoin::agent_crash_during_recovery_keeps_the_standby_marker") {
        runtime().block_on(async {
            let a = primary("ac").await;
            let ahead = standby("ad", &a).await;
            let (a, b) = diverged_pair(a, "ae").await;
            ahead.wait_for_wal(a.position().await).await;
            ahead.runner.kill_all().await.unwrap();
            elect(&b).await;
            let upstream = b.upstream();
            let mut running = Box::pin(ahead.postgres.rewind(
                &upstream,
                2,
                || panic!("the rewind began before recovery ended"),
                soon(),
            ));
            while !processes_on(&ahead).iter().any(|line| line.contains("--single")) {
                tokio::select! {
                    biased;
                    ended = &mut running => panic!("{ended:?}"),
                    () = tokio::time::sleep(Duration::from_millis(1)) => {}
                }
            }
            // Leak the future to simulate a crash of the agent, after which no cleanup runs.
            std::mem::forget(running);
            ahead.postgres.kill_orphans(soon()).await.unwrap();
            assert!(ahead.inspected().await.signal, "it was never promoted");
            ahead.postgres.rewind(&upstream, 2, || Ok(()), soon()).await.unwrap();
            assert_rejoins(&ahead, &b).await;
        });
    }
}

#[test]
fn kills_orphaned_rewind_processes_but_no_server() {
    if as_postgres("rejoin::kills_orphaned_rewind_processes_but_no_server") {
        runtime().block_on(async {
            let (a, b) = diverged_pair(primary("v").await, "w").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            let hangs = stalling_proxy(&b, 0);
            let conninfo = format!("host=127.0.0.1 port={} user=rewinder dbname=postgres", hangs.port);
            let mut left = Command::new(format!("{BIN}/pg_rewind"))
                .args(["--source-server", &conninfo, "-D"])
                .arg(a.root.join("data"))
                .spawn()
                .unwrap();
            let mut single = Command::new(format!("{BIN}/postgres"))
                .args(["--single", "-D"])
                .arg(a.root.join("data"))
                .args(["-c", "port=1", "template1"])
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()
                .unwrap();
            a.postgres.kill_orphans(soon()).await.unwrap();
            b.postgres.kill_orphans(soon()).await.unwrap();
            for child in [&mut left, &mut single] {
                assert!(child.try_wait().unwrap().is_some());
            }
            assert!(b.runner.any_left().await.unwrap() && b.position().await.timeline == 1);
        });
    }
}

#[test]
fn wal_that_was_not_archived_is_kept() {
    if as_postgres("rejoin::wal_that_was_not_archived_is_kept") {
        runtime().block_on(async {
            let parameters = [("archive_mode", "on"), ("archive_command", "false")];
            let (a, b) = diverged_pair(start_new_primary(Node::with("x", &[], &parameters)).await, "y").await;
            a.query("SELECT pg_switch_wal()");
            a.query("UPDATE t SET held = 'lost'");
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            let ready = fs::read_dir(a.root.join("data/pg_wal/archive_status")).unwrap().flatten();
            let ready = ready.filter_map(|entry| {
                let name = entry.file_name().into_string().unwrap();
                let name = name.strip_suffix(".ready")?;
                let content = fs::read(a.root.join("data/pg_wal").join(name)).unwrap();
                Some((name.to_owned(), content))
            });
            let ready: Vec<_> = ready.collect();
            assert!(ready.len() > 1, "{ready:?}");
            a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await.unwrap();
            let kept = a.postgres.unarchived_dir().unwrap();
            for (name, content) in ready {
                assert!(fs::read(kept.join(&name)).unwrap() == content, "{name}");
            }
            assert_rejoins(&a, &b).await;
        });
    }
}
