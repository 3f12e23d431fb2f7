//! Standbys that have received WAL but cannot replay it, because replay is paused or conflicts with a query.

use crate::common::{Node, as_postgres, join_as_standby, primary, process, runtime, standby};
use primacy_postgres::{Instant, LibraryState, TimelineHistory};
use rustix::process::{Signal, kill_process};
use std::time::Duration;

/// A deadline far shorter than the agent's, but far longer than an unblocked operation needs.
fn promptly() -> Instant {
    Instant::now() + Duration::from_secs(15)
}

#[test]
fn paused_standby_stops_streaming_and_is_promoted() {
    if as_postgres("replay::paused_standby_stops_streaming_and_is_promoted") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = standby("b", &a).await;
            b.run_sql("SELECT pg_wal_replay_pause()").await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            b.wait_for_wal(a.position().await).await;

            let closed = b.sealed_position(promptly()).await;
            a.run_sql("INSERT INTO t VALUES (0)").await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert_eq!(b.position().await, closed, "no more WAL arrives");

            b.postgres.promote(2, promptly()).await.unwrap();
            assert_eq!(b.query("SELECT count(*) FROM t"), "1000");
        });
    }
}

#[test]
fn conflicting_query_does_not_block_a_promotion() {
    if as_postgres("replay::conflicting_query_does_not_block_a_promotion") {
        runtime().block_on(async {
            let a = primary("c").await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            let patient = Node::with("d", &[], &[("max_standby_streaming_delay", "-1")]);
            let b = join_as_standby(patient, &a, &TimelineHistory::new()).await;
            let mut reads = b.session(
                "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t; SELECT pg_sleep(600)",
            );
            while b.query("SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%pg_sleep%'") != "2" {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            a.run_sql("DELETE FROM t").await;
            a.run_sql("VACUUM t").await;
            a.run_sql("CREATE TABLE last ()").await;
            b.wait_for_wal(a.position().await).await;

            b.postgres.stop_wal_sources(promptly()).await.unwrap();
            b.postgres.promote(2, promptly()).await.unwrap();
            assert_eq!(b.query("SELECT count(*) FROM last"), "0");
            drop(reads.kill());
            reads.wait().unwrap();
        });
    }
}

#[test]
fn promotion_fails_at_once_if_the_server_restarts_as_a_standby() {
    if as_postgres("replay::promotion_fails_at_once_if_the_server_restarts_as_a_standby") {
        runtime().block_on(async {
            let a = primary("k").await;
            let b = standby("l", &a).await;
            b.postgres.stop_wal_sources(promptly()).await.unwrap();
            let startup = process(&b, "startup");
            let checkpointer = process(&b, "checkpointer");
            kill_process(startup, Signal::STOP).unwrap();
            let crash = async {
                // The startup process removes the request when it sees it, long before the promotion is complete.
                while std::fs::remove_file(b.root.join("data/promote")).is_err() {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                kill_process(checkpointer, Signal::KILL).unwrap();
                kill_process(startup, Signal::CONT).unwrap();
            };
            let (promoted, ()) = tokio::join!(b.postgres.promote(2, promptly()), crash);
            let error = promoted.unwrap_err().to_string();
            assert!(error.contains("crashed during promotion"), "{error}");
        });
    }
}

#[test]
fn a_standby_with_lower_limits_than_its_primary_starts_and_can_lead() {
    if as_postgres("replay::a_standby_with_lower_limits_than_its_primary_starts_and_can_lead") {
        runtime().block_on(async {
            let a = primary("e").await;
            let small = Node::with("f", &[], &[("max_connections", "20"), ("max_worker_processes", "2")]);
            let b = join_as_standby(small, &a, &TimelineHistory::new()).await;
            assert_eq!(
                (b.query("SHOW max_connections"), b.query("SHOW max_worker_processes")),
                ("100".into(), "8".into())
            );
            let pending = b.postgres.pending_restart(LibraryState::Active, promptly()).await.unwrap();
            assert_eq!(
                pending["max_connections"],
                serde_json::json!({"old_value": "100", "new_value": "20"})
            );
            b.postgres.stop_wal_sources(promptly()).await.unwrap();
            b.postgres.promote(2, promptly()).await.unwrap();
        });
    }
}

#[test]
fn detects_insufficient_limits_and_restarts_with_higher_ones() {
    if as_postgres("replay::detects_insufficient_limits_and_restarts_with_higher_ones") {
        runtime().block_on(async {
            let a = primary("g").await;
            let b = standby("h", &a).await;
            assert!(!b.postgres.has_insufficient_limits(promptly()).await.unwrap());
            a.postgres.stop(&a.runner, promptly()).await.unwrap();
            let larger = a.with_settings(|settings| {
                settings.desired.parameters.insert("max_connections".into(), "150".into());
            });
            larger.start_primary(&a.runner, promptly()).await.unwrap();
            while !b.postgres.probe(promptly()).await.unwrap().paused {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            assert!(b.postgres.has_insufficient_limits(promptly()).await.unwrap());
            b.postgres.stop(&b.runner, promptly()).await.unwrap();
            b.postgres.start_standby(&b.runner, promptly()).await.unwrap();
            assert_eq!(b.query("SHOW max_connections"), "150");
            assert!(!b.postgres.has_insufficient_limits(promptly()).await.unwrap());
        });
    }
}

#[test]
fn a_standby_without_sql_reports_its_final_position_and_is_promoted_past_a_reader() {
    if as_postgres("replay::a_standby_without_sql_reports_its_final_position_and_is_promoted_past_a_reader") {
        runtime().block_on(async {
            let a = primary("i").await;
            a.query("CREATE TABLE t AS SELECT 1 AS n");
            let parameters =
                [("max_standby_streaming_delay", "-1"), ("cluster_name", "walreceiver: startup")];
            let b = join_as_standby(Node::with("j", &[], &parameters), &a, &TimelineHistory::new()).await;
            let mut reader = b.session("SELECT pg_sleep(600) FROM t");
            while b.query("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") != "1" {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            a.query("TRUNCATE t; INSERT INTO t VALUES (2)");
            b.wait_for_wal(a.position().await).await;

            let without_sql = b.with_settings(|settings| settings.superuser.name = "missing".into());
            assert!(without_sql.observe(promptly()).await.unwrap().streaming);
            without_sql.stop_wal_sources(promptly()).await.unwrap();
            let closed = without_sql.observe(promptly()).await.unwrap();
            a.query("INSERT INTO t VALUES (3)");
            assert!(closed.consistent && !closed.streaming);
            assert_eq!(closed.position, b.position().await);
            without_sql.promote(3, promptly()).await.unwrap();
            assert_eq!(b.query("TABLE t"), "2");
            assert!(!reader.wait().unwrap().success());
        });
    }
}

#[test]
fn a_partly_streamed_first_segment_of_a_timeline_does_not_prevent_promotion() {
    if as_postgres("replay::a_partly_streamed_first_segment_of_a_timeline_does_not_prevent_promotion") {
        runtime().block_on(async {
            let a = primary("k").await;
            let b = standby("l", &a).await;
            a.query("CREATE TABLE t AS SELECT generate_series(1, 10000) AS n");
            let segment = a.query("SELECT pg_walfile_name(pg_current_wal_lsn())");
            a.postgres.stop(&a.runner, promptly()).await.unwrap();
            while b.query("SELECT pg_last_wal_replay_lsn() = pg_last_wal_receive_lsn()") != "t" {}
            let wal = b.root.join("data/pg_wal");
            let fork = b.query("SELECT pg_last_wal_replay_lsn()");
            let mut partial = std::fs::read(wal.join(&segment)).unwrap();
            partial[8192..].fill(0);
            std::fs::write(wal.join(format!("00000002{}", &segment[8..])), partial).unwrap();
            let history = format!("1\t{fork}\tpromoted\n");
            primacy_os::files::replace(&wal.join("00000002.history"), history.as_bytes()).unwrap();
            let deadline = promptly();
            while !std::fs::read_to_string(b.postgres.log_path())
                .unwrap()
                .contains("new target timeline is 2")
            {
                assert!(Instant::now() < deadline);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            b.postgres.stop_wal_sources(promptly()).await.unwrap();
            b.postgres.promote(3, promptly()).await.unwrap();
            assert_eq!(b.query("SELECT count(*) FROM t"), "10000");
        });
    }
}
