//! Replication slots for members, and permanent slots.

use crate::common::{Node, as_postgres, join_as_standby, primary, runtime, soon, standby, start_new_primary};
use primacy_postgres::{Instant, Runner, TimelineHistory};
use std::collections::BTreeSet;
use std::time::Duration;

fn members(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(ToString::to_string).collect()
}

/// A line for each slot: its name, its type, whether it is active, and whether it retains WAL.
fn slots(node: &Node) -> Vec<String> {
    let sql = "SELECT slot_name, slot_type, active, restart_lsn IS NOT NULL \
                    FROM pg_replication_slots ORDER BY 1";
    node.query(sql).lines().map(str::to_owned).collect()
}

/// Waits until the node has exactly these slots. A slot may retain WAL only once its standby has begun to
/// stream.
async fn wait_for_slots(node: &Node, expected: &[&str]) {
    let until = soon();
    while slots(node) != expected {
        assert!(Instant::now() < until, "{:?}", slots(node));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn each_member_has_a_slot_and_user_slots_are_untouched() {
    if as_postgres("slots::each_member_has_a_slot_and_user_slots_are_untouched") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("a", &[], &[("wal_level", "logical")])).await;
            a.run_sql("SELECT pg_create_physical_replication_slot('mine')").await;
            a.run_sql("SELECT pg_create_logical_replication_slot('theirs', 'pgoutput')").await;
            // This slot exists already, but reserves no WAL.
            a.run_sql("SELECT pg_create_physical_replication_slot('c')").await;
            a.postgres.ensure_physical_slots(&members(&["b_1", "c"]), soon()).await.unwrap();
            let users = ["mine|physical|f|f", "theirs|logical|f|t"];
            assert_eq!(slots(&a), ["b_1|physical|f|t", "c|physical|f|t", users[0], users[1]]);

            // An active slot stays, even if its member is not listed.
            let d = standby("d", &a).await;
            a.postgres.ensure_physical_slots(&members(&["c"]), soon()).await.unwrap();
            wait_for_slots(&a, &["c|physical|f|t", "d|physical|t|t", users[0], users[1]]).await;
            a.postgres.ensure_physical_slots(&members(&["d"]), soon()).await.unwrap();
            a.postgres.ensure_physical_slots(&members(&[]), soon()).await.unwrap();
            assert_eq!(slots(&a), ["d|physical|t|t", users[0], users[1]]);
            d.postgres.stop(&d.runner, soon()).await.unwrap();
            a.wait_for_standbys(&[]).await;
            a.postgres.ensure_physical_slots(&members(&[]), soon()).await.unwrap();
            assert_eq!(slots(&a), users);
        });
    }
}

#[test]
fn permanent_slot_exists_on_every_member_and_follows_the_primary() {
    if as_postgres("slots::permanent_slot_exists_on_every_member_and_follows_the_primary") {
        runtime().block_on(async {
            let permanent = |node: Node| {
                node.reconfigured(|settings| settings.permanent_slots = members(&["backup", "q"]))
            };
            let a = start_new_primary(permanent(Node::new("p"))).await;
            let b = join_as_standby(permanent(Node::new("q")), &a, &TimelineHistory::new()).await;
            a.postgres.ensure_physical_slots(&members(&["backup", "q"]), soon()).await.unwrap();
            b.postgres.ensure_physical_slots(&members(&["backup"]), soon()).await.unwrap();
            assert_eq!(slots(&b), ["backup|physical|f|t"]);

            let at = "SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = 'backup'";
            let moved = "SELECT pg_replication_slot_advance('backup', pg_current_wal_flush_lsn())";
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000)").await;
            b.wait_for_wal(a.position().await).await;
            a.query(moved);
            assert_ne!(a.query(at), b.query(at));
            let positions = b.postgres.source_slots(&a.upstream(), soon()).await.unwrap();
            b.postgres.advance_slot("backup", positions["backup"], soon()).await.unwrap();
            assert_eq!(a.query(at), b.query(at));

            // The slot survives `follow`, and is dropped once it is no longer configured.
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            assert_eq!(slots(&b), ["backup|physical|f|t"]);
            let unwanted = b.with_settings(|settings| settings.permanent_slots.clear());
            unwanted.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            assert!(slots(&b).is_empty());
        });
    }
}

#[test]
fn invalidated_slot_is_recreated() {
    if as_postgres("slots::invalidated_slot_is_recreated") {
        runtime().block_on(async {
            let parameters = [("wal_keep_size", "0"), ("max_slot_wal_keep_size", "1MB")];
            let a = start_new_primary(Node::with("e", &["--wal-segsize=1"], &parameters)).await;
            a.postgres.ensure_physical_slots(&members(&["x"]), soon()).await.unwrap();
            let status = || a.query("SELECT wal_status FROM pg_replication_slots");
            let until = soon();
            while status() != "lost" {
                assert!(Instant::now() < until, "{}", status());
                a.run_sql("CREATE TABLE IF NOT EXISTS t AS SELECT generate_series(1, 1000)").await;
                a.run_sql("INSERT INTO t SELECT generate_series(1, 50000)").await;
                a.run_sql("CHECKPOINT").await;
            }
            a.postgres.ensure_physical_slots(&members(&["x"]), soon()).await.unwrap();
            assert_eq!(status(), "reserved");
        });
    }
}

#[test]
fn standby_streams_without_a_slot() {
    if as_postgres("slots::standby_streams_without_a_slot") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("f", &[], &[("max_replication_slots", "1")])).await;
            let b = standby("g", &a).await;
            a.postgres.ensure_physical_slots(&members(&["g"]), soon()).await.unwrap();
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            a.wait_for_standbys(&[]).await;
            let full = a.postgres.ensure_physical_slots(&members(&["x", "y"]), soon()).await.unwrap_err();
            assert!(full.to_string().contains("all replication slots are in use"), "{full}");
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            a.wait_for_standbys(&["g"]).await;
            assert_eq!(
                (slots(&a), b.query("SHOW primary_slot_name").as_str()),
                (vec!["x|physical|f|t".into()], "")
            );

            // Once a slot is free, the next `follow` uses it.
            a.postgres.ensure_physical_slots(&members(&["g"]), soon()).await.unwrap();
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            wait_for_slots(&a, &["g|physical|t|t"]).await;
        });
    }
}

#[test]
fn slot_retains_wal_for_an_absent_member_until_the_primary_is_demoted() {
    if as_postgres("slots::slot_retains_wal_for_an_absent_member_until_the_primary_is_demoted") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("h", &["--wal-segsize=1"], &[("wal_keep_size", "0")])).await;
            let b = standby("i", &a).await;
            // Wait for the first stream through the slot; the clone has brought all earlier WAL.
            wait_for_slots(&a, &["i|physical|t|t"]).await;
            b.runner.kill_all().await.unwrap();
            let needed = a.segment(a.position().await.lsn);
            for _ in 0..4 {
                a.run_sql("SELECT pg_logical_emit_message(false, 'x', repeat('x', 1000000))").await;
                a.run_sql("CHECKPOINT").await;
            }
            assert!(needed.exists());
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            b.wait_for_wal(a.position().await).await;

            a.postgres.ensure_physical_slots(&members(&["h", "i", "gone"]), soon()).await.unwrap();
            wait_for_slots(&a, &["gone|physical|f|t", "i|physical|t|t"]).await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            b.postgres.promote(2, soon()).await.unwrap();
            assert!(slots(&b).is_empty());
            b.postgres.ensure_physical_slots(&members(&["h", "i", "gone"]), soon()).await.unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            assert_eq!(slots(&a).len(), 2);
            a.postgres.follow(&b.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            assert!(slots(&a).is_empty(), "{:?}", slots(&a));
            a.wait_for_wal(b.position().await).await;
            wait_for_slots(&b, &["gone|physical|f|t", "h|physical|t|t"]).await;
        });
    }
}

#[test]
fn unresponsive_source_does_not_block_follow() {
    if as_postgres("slots::unresponsive_source_does_not_block_follow") {
        runtime().block_on(async {
            let a = primary("j").await;
            let b = standby("k", &a).await;
            let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let port = silent.local_addr().unwrap().port();
            let source = primacy_postgres::Upstream { host: "127.0.0.1".into(), port };
            b.postgres.follow(&source, &TimelineHistory::new(), soon()).await.unwrap();
            assert!(b.query("SHOW primary_conninfo").contains(&port.to_string()));
            assert_eq!(b.query("SHOW primary_slot_name"), "");
        });
    }
}
