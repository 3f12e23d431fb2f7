//! A shutdown does not wait for processes that hang.

use crate::common::{BIN, Node, as_postgres, process, runtime, soon, standby, start_new_primary};
use primacy_postgres::{Error, Instant};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Stops the node, and checks that the shutdown was clean and ended long before its deadline.
async fn stops(node: &Node) {
    let deadline = Instant::now() + 3 * MINUTE;
    node.postgres.stop(&node.runner, deadline).await.unwrap();
    assert!(Instant::now() + MINUTE < deadline, "the shutdown waited for its deadline");
    assert!(node.inspected().await.clean);
}

#[test]
fn a_hanging_archive_command_is_not_waited_for() {
    if as_postgres("stop::a_hanging_archive_command_is_not_waited_for") {
        runtime().block_on(async {
            let number = std::env::temp_dir().join(format!("primacy-archives-{}", std::process::id()));
            let command = format!("echo $$ > {}; exec sleep 3600", number.display());
            let parameters = [("archive_mode", "on"), ("archive_command", command.as_str())];
            let a = start_new_primary(Node::with("a", &[], &parameters)).await;
            a.postgres.enable_archiving(soon()).await.unwrap();
            let b = standby("b", &a).await;
            a.query("CREATE TABLE t AS SELECT 1 AS n");
            a.query("SELECT pg_switch_wal()");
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
            // The test's runner kills only the postmaster, so this process must be killed here.
            kill_process(archives, Signal::KILL).unwrap();
            fs::remove_file(&number).unwrap();
            assert_eq!(b.position().await, a.inspected().await.position, "the last checkpoint was sent");
        });
    }
}

#[test]
fn shutdown_does_not_wait_for_an_unresponsive_standby() {
    if as_postgres("stop::shutdown_does_not_wait_for_an_unresponsive_standby") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("c", &[], &[("wal_sender_timeout", "0")])).await;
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
fn hanging_session_is_killed_at_the_deadline() {
    if as_postgres("stop::hanging_session_is_killed_at_the_deadline") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("f")).await;
            let b = standby("g", &a).await;
            let mut session = b.session("SELECT pg_sleep(3600)");
            let asleep = "SELECT pid FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(3600)'";
            let end = Instant::now() + MINUTE;
            let backend = loop {
                assert!(Instant::now() < end, "no session");
                if let Some(pid) = b.query(asleep).parse().ok().and_then(Pid::from_raw) {
                    break pid;
                }
            };
            kill_process(backend, Signal::STOP).unwrap();
            let deadline = Instant::now() + Duration::from_secs(2);
            b.postgres.stop(&b.runner, deadline).await.unwrap();
            assert!(Instant::now() >= deadline && !b.runner.is_running());
            // The test's runner kills only the postmaster, so this process must be killed here.
            kill_process(backend, Signal::KILL).unwrap_or_default();
            session.wait().unwrap();
        });
    }
}

#[test]
fn a_logical_consumer_is_not_waited_for() {
    if as_postgres("stop::a_logical_consumer_is_not_waited_for") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with(
                "h",
                &[],
                &[("wal_level", "logical"), ("wal_sender_timeout", "0")],
            ))
            .await;
            let b = standby("i", &a).await;
            a.query("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')");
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
            while a.query("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'") != "2" {
                assert_eq!(consumer.try_wait().unwrap(), None);
            }
            kill_process(Pid::from_child(&consumer), Signal::STOP).unwrap();
            a.query("CREATE TABLE t AS SELECT 1 AS n");
            stops(&a).await;
            consumer.kill().unwrap();
            consumer.wait().unwrap();
            assert_eq!(b.position().await, a.inspected().await.position, "the last checkpoint was sent");
        });
    }
}

#[test]
fn a_checkpoint_and_a_shutdown_without_progress_end_before_their_deadline() {
    if as_postgres("stop::a_checkpoint_and_a_shutdown_without_progress_end_before_their_deadline") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("j"))
                .await
                .reconfigured(|settings| settings.stall = Duration::from_secs(1));
            let checkpointer = process(&a, "checkpointer");
            kill_process(checkpointer, Signal::STOP).unwrap();
            let deadline = soon();
            let checkpoint = a.postgres.checkpoint(deadline).await;
            a.postgres.stop(&a.runner, deadline).await.unwrap();
            kill_process(checkpointer, Signal::KILL).unwrap_or_default();
            assert!(matches!(checkpoint, Err(Error::Stalled(_))), "{checkpoint:?}");
            assert!(Instant::now() < deadline && !a.runner.is_running());
        });
    }
}
