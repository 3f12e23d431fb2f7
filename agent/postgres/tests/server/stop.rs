//! An orderly stop waits for nobody who doesn't end.

use crate::common::{BIN, Node, as_postgres, begun, process, runtime, soon, standby};
use primacy_postgres::{Error, Instant};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Stops it, long before the order ends.
async fn stops(node: &Node) {
    let by = Instant::now() + 3 * MINUTE;
    node.postgres.stop(&node.runner, by).await.unwrap();
    assert!(Instant::now() + MINUTE < by, "it waited for the end of its order");
    assert!(node.found().await.clean);
}

#[test]
fn a_hanging_archive_command_is_not_waited_for() {
    if as_postgres("stop::a_hanging_archive_command_is_not_waited_for") {
        runtime().block_on(async {
            let number = std::env::temp_dir().join(format!("primacy-archives-{}", std::process::id()));
            let command = format!("echo $$ > {}; exec sleep 3600", number.display());
            let parameters = [("archive_mode", "on"), ("archive_command", command.as_str())];
            let a = begun(Node::with("a", &[], &parameters)).await;
            a.postgres.enable_archiving(soon()).await.unwrap();
            let b = standby("b", &a).await;
            a.ask("CREATE TABLE t AS SELECT 1 AS n");
            a.ask("SELECT pg_switch_wal()");
            let archives = tokio::time::timeout(MINUTE, async {
                loop {
                    match fs::read_to_string(&number).ok().and_then(|text| text.trim().parse().ok()) {
                        Some(archives) => break Pid::from_raw(archives).unwrap(),
                        None => tokio::time::sleep(Duration::from_millis(20)).await,
                    }
                }
            });
            let archives = archives.await.unwrap();
            stops(&a).await;
            // Here nobody else does: the harness kills the postmaster alone.
            kill_process(archives, Signal::KILL).unwrap();
            fs::remove_file(&number).unwrap();
            assert_eq!(b.position().await, a.found().await.position, "the last checkpoint was sent");
        });
    }
}

#[test]
fn a_receiver_that_says_nothing_is_not_waited_for() {
    if as_postgres("stop::a_receiver_that_says_nothing_is_not_waited_for") {
        runtime().block_on(async {
            let a = begun(Node::with("c", &[], &[("wal_sender_timeout", "0")])).await;
            let b = standby("d", &a).await;
            let c = standby("e", &b).await;
            for (source, follower) in [(&a, &b), (&b, &c)] {
                let receiver = process(follower, "walreceiver");
                kill_process(receiver, Signal::STOP).unwrap();
                stops(source).await;
                kill_process(receiver, Signal::CONT).unwrap_or_default();
            }
        });
    }
}

#[test]
fn a_session_that_does_not_end_is_killed_when_the_time_is_over() {
    if as_postgres("stop::a_session_that_does_not_end_is_killed_when_the_time_is_over") {
        runtime().block_on(async {
            let a = begun(Node::new("f")).await;
            let b = standby("g", &a).await;
            let mut session = b.session("SELECT pg_sleep(3600)");
            let asleep = "SELECT pid FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(3600)'";
            let end = Instant::now() + MINUTE;
            let backend = loop {
                assert!(Instant::now() < end, "no session");
                if let Some(pid) = b.ask(asleep).parse().ok().and_then(Pid::from_raw) {
                    break pid;
                }
            };
            kill_process(backend, Signal::STOP).unwrap();
            let by = Instant::now() + Duration::from_secs(2);
            b.postgres.stop(&b.runner, by).await.unwrap();
            assert!(Instant::now() >= by && !b.runner.lives());
            // Here nobody else does: the harness kills the postmaster alone.
            kill_process(backend, Signal::KILL).unwrap_or_default();
            session.wait().unwrap();
        });
    }
}

#[test]
fn a_logical_consumer_is_not_waited_for() {
    if as_postgres("stop::a_logical_consumer_is_not_waited_for") {
        runtime().block_on(async {
            let a =
                begun(Node::with("h", &[], &[("wal_level", "logical"), ("wal_sender_timeout", "0")])).await;
            let b = standby("i", &a).await;
            a.ask("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')");
            let mut consumer = Command::new(format!("{BIN}/pg_recvlogical"));
            consumer.args([
                "--start",
                "--slot=cdc",
                "--file=/dev/null",
                "--dbname=postgres",
                "-p",
                &a.port.to_string(),
                "-h",
            ]);
            let mut consumer = consumer.arg(a.root.join("run")).spawn().unwrap();
            while a.ask("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'") != "2" {
                assert_eq!(consumer.try_wait().unwrap(), None);
            }
            kill_process(Pid::from_child(&consumer), Signal::STOP).unwrap();
            a.ask("CREATE TABLE t AS SELECT 1 AS n");
            stops(&a).await;
            consumer.kill().unwrap();
            consumer.wait().unwrap();
            assert_eq!(b.position().await, a.found().await.position, "the last checkpoint was sent");
        });
    }
}

#[test]
fn a_checkpoint_and_a_shutdown_without_progress_end_before_their_deadline() {
    if as_postgres("stop::a_checkpoint_and_a_shutdown_without_progress_end_before_their_deadline") {
        runtime().block_on(async {
            let a = begun(Node::new("j")).await.but(|settings| settings.stall = Duration::from_secs(1));
            let checkpointer = process(&a, "checkpointer");
            kill_process(checkpointer, Signal::STOP).unwrap();
            let by = soon();
            let checkpoint = a.postgres.checkpoint(by).await;
            a.postgres.stop(&a.runner, by).await.unwrap();
            kill_process(checkpointer, Signal::KILL).unwrap_or_default();
            assert!(matches!(checkpoint, Err(Error::Stalled(_))), "{checkpoint:?}");
            assert!(Instant::now() < by && !a.runner.lives());
        });
    }
}
