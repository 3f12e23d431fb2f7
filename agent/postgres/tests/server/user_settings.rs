//! Settings and commands that users add to PostgreSQL, and that the agent has to work with.

use crate::common::{Node, as_postgres, join_as_standby, primary, process, runtime, soon, start_new_primary};
use primacy_postgres::archive::Lookup;
use primacy_postgres::{Feature, Instant, SlotChoice, TimelineHistory, Upstream, WalSources};
use rustix::process::{Signal, kill_process};
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = soon();
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn wait_for_activity(node: &Node, condition: &str) {
    let query = format!("SELECT EXISTS (SELECT FROM pg_stat_activity WHERE {condition})");
    wait_until(condition, || node.query(&query) == "t").await;
}

/// Whether the PostgreSQL under test has the feature. Says so if it has not.
fn supports(node: &Node, feature: Feature) -> bool {
    let has_it = node.postgres.current_settings().has(feature);
    if !has_it {
        eprintln!("skipped: this PostgreSQL lacks {feature:?}");
    }
    has_it
}

#[test]
fn promotion_does_not_wait_for_an_idle_wal_summarizer() {
    if as_postgres("user_settings::promotion_does_not_wait_for_an_idle_wal_summarizer") {
        runtime().block_on(async {
            let a = primary("a").await;
            if !supports(&a, Feature::WalSummarizer) {
                return;
            }
            let parameters = [("summarize_wal", "on"), ("archive_mode", "on"), ("archive_command", "true")];
            let b = join_as_standby(Node::with("b", &[], &parameters), &a, &TimelineHistory::new()).await;
            a.query("CREATE TABLE t ()");
            b.wait_for_wal(a.position().await).await;
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            // Each time that the summarizer finds no new WAL, it doubles its sleep.
            for _ in 0..15 {
                kill_process(process(&b, "walsummarizer"), Signal::USR1).unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            b.postgres.promote(2, soon()).await.unwrap();
            let log = fs::read_to_string(b.postgres.log_path()).unwrap();
            assert!(!log.contains("still waiting for WAL summarization"), "{log}");
        });
    }
}

#[test]
fn promotion_ends_slot_synchronization_with_a_primary_that_does_not_answer() {
    if as_postgres("user_settings::promotion_ends_slot_synchronization_with_a_primary_that_does_not_answer") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("a", &[], &[("wal_level", "logical")])).await;
            if !supports(&a, Feature::FailoverSlots) {
                return;
            }
            let parameters = [("wal_level", "logical"), ("hot_standby_feedback", "on")];
            let b = join_as_standby(Node::with("b", &[], &parameters), &a, &TimelineHistory::new()).await;
            let silent = TcpListener::bind("127.0.0.1:0").unwrap();
            let port = silent.local_addr().unwrap().port();
            let mut sources = WalSources::streaming(Upstream { host: "127.0.0.1".into(), port });
            sources.slot = SlotChoice::Named("b".into());
            b.query("ALTER SYSTEM SET sync_replication_slots = on");
            b.postgres.follow_sources(&sources, &TimelineHistory::new(), soon()).await.unwrap();
            wait_for_activity(&b, "backend_type = 'slotsync worker' AND wait_event ILIKE 'Libpq%Connect'")
                .await;
            b.postgres.promote(2, soon()).await.unwrap();
        });
    }
}

#[test]
fn promotion_ends_a_cursor_that_pins_a_buffer() {
    if as_postgres("user_settings::promotion_ends_a_cursor_that_pins_a_buffer") {
        runtime().block_on(async {
            let a = primary("a").await;
            a.query("CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 2) AS n");
            a.query("BEGIN; INSERT INTO t VALUES (3); ROLLBACK");
            let node = Node::with("b", &[], &[("max_standby_streaming_delay", "-1")]);
            let b = join_as_standby(node, &a, &TimelineHistory::new()).await;
            let mut reader = b.session("BEGIN; DECLARE c CURSOR FOR TABLE t; FETCH c; SELECT pg_sleep(600)");
            wait_for_activity(&b, "wait_event = 'PgSleep'").await;
            a.query("VACUUM t");
            a.query("INSERT INTO t VALUES (4)");
            wait_for_activity(&b, "backend_type = 'startup' AND wait_event_type LIKE 'Buffer%'").await;
            b.wait_for_wal(a.position().await).await;
            b.postgres.promote(2, soon()).await.unwrap();
            assert_eq!(b.query("SELECT sum(n) FROM t"), "7");
            assert!(!reader.wait().unwrap().success());
        });
    }
}

#[test]
fn promotion_does_not_wait_for_a_client_that_has_stopped_reading() {
    if as_postgres("user_settings::promotion_does_not_wait_for_a_client_that_has_stopped_reading") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = join_as_standby(Node::new("b"), &a, &TimelineHistory::new()).await;
            let mut export =
                b.psql("COPY (SELECT repeat('x', 1000000) FROM generate_series(1, 100)) TO STDOUT");
            let mut client = export.stdout(Stdio::piped()).spawn().unwrap();
            wait_for_activity(&b, "wait_event = 'ClientWrite'").await;
            let promoted = b.postgres.promote(2, soon()).await;
            client.kill().unwrap();
            client.wait().unwrap();
            promoted.unwrap();
        });
    }
}

/// Like `wal-g wal-fetch` below `envdir`, it leaves a process that keeps writing beside the target.
const PREFETCHER: &str = r#"echo "$PGDATA $WALG_DOWNLOAD_CONCURRENCY" > ../environment
(while mkdir -p "$(dirname %p)/.wal-g"; do sleep 0.05; done) &
echo $! > ../prefetcher; exit 74 # not found"#;

#[test]
fn lookup_in_the_archive_leaves_no_process_and_no_file() {
    if as_postgres("user_settings::lookup_in_the_archive_leaves_no_process_and_no_file") {
        runtime().block_on(async {
            let node =
                Node::new("a").reconfigured(|settings| settings.restore_command = Some(PREFETCHER.into()));
            let a = start_new_primary(node).await;
            let environment = vec![("PATH".to_owned(), "/usr/bin:/bin".to_owned())];
            let archive = a.postgres.archive(environment, soon()).await.unwrap();
            assert_eq!(archive.look_up("000000010000000000000001", soon()).await, Lookup::Absent);
            let read = |name: &str| fs::read_to_string(a.root.join(name)).unwrap().trim().to_owned();
            assert_eq!(read("environment"), format!("{} 1", a.root.join("data").display()));
            let process = Path::new("/proc").join(read("prefetcher")).join("cwd");
            wait_until("the prefetcher has exited", || !process.exists()).await;

            // A daemon is beyond the agent's reach, and writes after the command has finished.
            let stages = a.root.join("data.archiving");
            fs::create_dir_all(stages.join("1-0/.wal-g")).unwrap();
            archive.remove_stages().await;
            wait_until("the files are gone", || fs::read_dir(&stages).unwrap().count() == 0).await;
        });
    }
}

#[test]
fn logical_slot_leaves_wal_level_alone_where_decoding_is_enabled_on_demand() {
    if as_postgres("user_settings::logical_slot_leaves_wal_level_alone_where_decoding_is_enabled_on_demand") {
        runtime().block_on(async {
            let a = primary("a").await;
            if !supports(&a, Feature::LogicalOnDemand) {
                return;
            }
            a.query("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')");
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert_eq!(a.query("SHOW wal_level; SHOW effective_wal_level"), "replica\nlogical");
        });
    }
}

#[test]
fn member_receives_all_wal_of_a_primary_that_does_not_wait_for_its_senders() {
    if as_postgres("user_settings::member_receives_all_wal_of_a_primary_that_does_not_wait_for_its_senders") {
        runtime().block_on(async {
            let a = primary("a").await;
            if !supports(&a, Feature::SenderShutdownTimeout) {
                return;
            }
            a.query("ALTER SYSTEM SET wal_sender_shutdown_timeout = 0");
            a.query("SELECT pg_reload_conf()");
            let b = join_as_standby(Node::new("b"), &a, &TimelineHistory::new()).await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            assert_eq!(b.sealed_position(soon()).await, a.inspected().await.position);
        });
    }
}

#[test]
fn former_primary_does_not_keep_the_conflict_detection_slot() {
    if as_postgres("user_settings::former_primary_does_not_keep_the_conflict_detection_slot") {
        runtime().block_on(async {
            let a = primary("a").await;
            if !supports(&a, Feature::ConflictSlot) {
                return;
            }
            a.query(
                "SET client_min_messages = error; CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p \
                 WITH (connect = false, retain_dead_tuples = true)",
            );
            let held = "SELECT count(xmin) FROM pg_replication_slots";
            wait_until("the slot exists", || a.query(held) == "1").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            assert_eq!(a.query(held), "0");
        });
    }
}

#[test]
fn generated_history_file_equals_that_of_postgresql() {
    if as_postgres("user_settings::generated_history_file_equals_that_of_postgresql") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = join_as_standby(Node::new("b"), &a, &TimelineHistory::new()).await;
            b.postgres.promote(2, soon()).await.unwrap();
            let forks = b.postgres.probe(soon()).await.unwrap().forks;
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            let path = b.root.join("data/pg_wal/00000002.history");
            let original = fs::read_to_string(&path).unwrap();
            fs::remove_file(&path).unwrap();
            b.postgres.prepare_copy(&forks, soon()).await.unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), original);
        });
    }
}

#[test]
fn hosts_file_beside_an_external_configuration_stays_in_use() {
    if as_postgres("user_settings::hosts_file_beside_an_external_configuration_stays_in_use") {
        runtime().block_on(async {
            let node = Node::new("a");
            let [main, hosts] = ["postgresql.conf", "pg_hosts.conf"].map(|name| node.root.join(name));
            [&main, &hosts].iter().for_each(|path| fs::write(path, "").unwrap());
            let a = start_new_primary(node.reconfigured(|settings| settings.custom_conf = Some(main))).await;
            if supports(&a, Feature::HostsFile) {
                assert_eq!(Path::new(&a.query("SHOW hosts_file")), hosts);
            }
        });
    }
}
