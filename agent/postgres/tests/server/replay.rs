//! Standbys that hold all WAL and haven't replayed it: a person has paused them, or somebody reads what it would change.

use crate::common::{Node, as_postgres, joined, primary, runtime, standby};
use primacy_postgres::{Instant, TimelineHistory};
use std::time::Duration;

/// Far less than any order has, and far more than one needs that nobody holds up.
fn promptly() -> Instant {
    Instant::now() + Duration::from_secs(15)
}

#[test]
fn a_paused_standby_lets_go_of_its_source_and_can_lead() {
    if as_postgres("replay::a_paused_standby_lets_go_of_its_source_and_can_lead") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = standby("b", &a).await;
            b.run_sql("SELECT pg_wal_replay_pause()").await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            b.reaches(a.position().await).await;

            let closed = b.closed(promptly()).await;
            a.run_sql("INSERT INTO t VALUES (0)").await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert_eq!(b.position().await, closed, "nothing arrives any more");

            b.postgres.promote(2, promptly()).await.unwrap();
            assert_eq!(b.ask("SELECT count(*) FROM t"), "1000");
        });
    }
}

#[test]
fn who_reads_old_rows_does_not_hold_up_a_promotion() {
    if as_postgres("replay::who_reads_old_rows_does_not_hold_up_a_promotion") {
        runtime().block_on(async {
            let a = primary("c").await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            let patient = Node::with("d", &[], &[("max_standby_streaming_delay", "-1")]);
            let b = joined(patient, &a, &TimelineHistory::new()).await;
            let mut reads = b.session(
                "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t; SELECT pg_sleep(600)",
            );
            while b.ask("SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%pg_sleep%'") != "2" {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            a.run_sql("DELETE FROM t").await;
            a.run_sql("VACUUM t").await;
            a.run_sql("CREATE TABLE last ()").await;
            b.reaches(a.position().await).await;

            b.postgres.stop_wal_sources(promptly()).await.unwrap();
            b.postgres.promote(2, promptly()).await.unwrap();
            assert_eq!(b.ask("SELECT count(*) FROM last"), "0");
            drop(reads.kill());
            reads.wait().unwrap();
        });
    }
}

#[test]
fn a_standby_with_lower_limits_than_its_primary_starts_and_can_lead() {
    if as_postgres("replay::a_standby_with_lower_limits_than_its_primary_starts_and_can_lead") {
        runtime().block_on(async {
            let a = primary("e").await;
            let small = Node::with("f", &[], &[("max_connections", "20"), ("max_worker_processes", "2")]);
            let b = joined(small, &a, &TimelineHistory::new()).await;
            assert_eq!(
                (b.ask("SHOW max_connections"), b.ask("SHOW max_worker_processes")),
                ("100".into(), "8".into())
            );
            let pending = b.postgres.pending_restart(promptly()).await.unwrap();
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
fn a_standby_that_its_primary_outgrows_is_known_and_comes_back_with_higher_limits() {
    if as_postgres("replay::a_standby_that_its_primary_outgrows_is_known_and_comes_back_with_higher_limits") {
        runtime().block_on(async {
            let a = primary("g").await;
            let b = standby("h", &a).await;
            assert!(!b.postgres.has_insufficient_limits(promptly()).await.unwrap());
            a.postgres.stop(&a.runner, promptly()).await.unwrap();
            let larger = a.with_settings(|settings| {
                settings.wishes.parameters.insert("max_connections".into(), "150".into());
            });
            larger.start_primary(&a.runner, promptly()).await.unwrap();
            while !b.postgres.probe(promptly()).await.unwrap().paused {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            assert!(b.postgres.has_insufficient_limits(promptly()).await.unwrap());
            b.postgres.stop(&b.runner, promptly()).await.unwrap();
            b.postgres.start_standby(&b.runner, promptly()).await.unwrap();
            assert_eq!(b.ask("SHOW max_connections"), "150");
            assert!(!b.postgres.has_insufficient_limits(promptly()).await.unwrap());
        });
    }
}

#[test]
fn a_standby_without_sql_reports_its_final_position_and_is_promoted_past_a_reader() {
    if as_postgres("replay::a_standby_without_sql_reports_its_final_position_and_is_promoted_past_a_reader") {
        runtime().block_on(async {
            let a = primary("i").await;
            a.ask("CREATE TABLE t AS SELECT 1 AS n");
            let parameters =
                [("max_standby_streaming_delay", "-1"), ("cluster_name", "walreceiver: startup")];
            let b = joined(Node::with("j", &[], &parameters), &a, &TimelineHistory::new()).await;
            let mut reader = b.session("SELECT pg_sleep(600) FROM t");
            while b.ask("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") != "1" {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            a.ask("TRUNCATE t; INSERT INTO t VALUES (2)");
            b.reaches(a.position().await).await;

            let without_sql = b.with_settings(|settings| settings.superuser.name = "missing".into());
            assert!(without_sql.observe(promptly()).await.unwrap().streaming);
            without_sql.stop_wal_sources(promptly()).await.unwrap();
            let closed = without_sql.observe(promptly()).await.unwrap();
            a.ask("INSERT INTO t VALUES (3)");
            assert!(closed.consistent && !closed.streaming);
            assert_eq!(closed.position, b.position().await);
            without_sql.promote(3, promptly()).await.unwrap();
            assert_eq!(b.ask("TABLE t"), "2");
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
            a.ask("CREATE TABLE t AS SELECT generate_series(1, 10000) AS n");
            let segment = a.ask("SELECT pg_walfile_name(pg_current_wal_lsn())");
            a.postgres.stop(&a.runner, promptly()).await.unwrap();
            while b.ask("SELECT pg_last_wal_replay_lsn() = pg_last_wal_receive_lsn()") != "t" {}
            let (wal, fork) = (b.root.join("data/pg_wal"), b.ask("SELECT pg_last_wal_replay_lsn()"));
            let mut partial = std::fs::read(wal.join(&segment)).unwrap();
            partial[8192..].fill(0);
            std::fs::write(wal.join(format!("00000002{}", &segment[8..])), partial).unwrap();
            let history = format!("1\t{fork}\tpromoted\n");
            primacy_postgres::files::replace(&wal.join("00000002.history"), history.as_bytes()).unwrap();
            let by = promptly();
            while !std::fs::read_to_string(b.postgres.log_path())
                .unwrap()
                .contains("new target timeline is 2")
            {
                assert!(Instant::now() < by);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            b.postgres.stop_wal_sources(promptly()).await.unwrap();
            b.postgres.promote(3, promptly()).await.unwrap();
            assert_eq!(b.ask("SELECT count(*) FROM t"), "10000");
        });
    }
}
