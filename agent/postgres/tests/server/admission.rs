//! Rejecting clients on a new primary until synchronous standbys have caught up.

use crate::common::{BIN, Node, as_postgres, join_as_standby, runtime, soon, start_new_primary};
use primacy_postgres::{Runner, SyncStandbys, TimelineHistory};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::sleep;

/// A node in synchronous mode whose `pg_hba` admits all roles over TCP.
fn node(name: &str) -> Node {
    Node::new(name).reconfigured(|settings| {
        settings.synchronous = true;
        settings.desired.pg_hba = vec!["host all all 127.0.0.1/32 trust".to_owned()];
    })
}

/// A `psql` command that connects as `client` over TCP.
fn client(node: &Node, sql: &str) -> Command {
    let mut psql = Command::new(format!("{BIN}/psql"));
    psql.args(["-X", "-q", "-A", "-t", "-h", "127.0.0.1", "-U", "client", "-d", "postgres"]);
    psql.args(["-p", &node.port.to_string(), "-c", sql]);
    psql
}

/// The error that a client gets when it connects; `None` if it is admitted.
fn refusal(node: &Node) -> Option<String> {
    let output = client(node, "SELECT 1").output().unwrap();
    (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
}

fn is_rejected(node: &Node) -> bool {
    refusal(node).is_some_and(|why| why.contains("pg_hba.conf rejects connection"))
}

#[test]
fn clients_are_rejected_until_synchronous_standbys_are_set() {
    if as_postgres("admission::clients_are_rejected_until_synchronous_standbys_are_set") {
        runtime().block_on(async {
            let a = start_new_primary(node("ha")).await;
            a.query("SET synchronous_commit = local; CREATE ROLE client LOGIN");
            assert!(is_rejected(&a), "after the first start");
            let b = join_as_standby(node("hb"), &a, &TimelineHistory::new()).await;
            assert_eq!(refusal(&b), None, "a standby admits clients");
            let one = SyncStandbys { members: ["hb".to_owned()].into(), needed: 1 };
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            assert_eq!(refusal(&a), None);

            a.runner.kill_all().await.unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert!(is_rejected(&a), "after a restart");
            a.postgres.set_sync_standbys(&SyncStandbys::block_all(), soon()).await.unwrap();
            assert!(is_rejected(&a), "nothing is acknowledged yet");
            // A new agent takes over the running server.
            let next = a.with_settings(|_| ());
            next.adopt_sync_mode(soon()).await.unwrap();
            next.reconfigure(next.current_settings().desired.clone(), soon()).await.unwrap();
            assert!(is_rejected(&a), "after a new agent took over");
            let next = a.with_settings(|settings| settings.rewind.name = "another".to_owned());
            next.adopt_sync_mode(soon()).await.unwrap();
            next.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert_eq!(refusal(&a), None, "no standby is required");

            let mut reader = client(&b, "SELECT pg_sleep(60)").stderr(Stdio::null()).spawn().unwrap();
            while b.query("SELECT count(*) FROM pg_stat_activity WHERE usename = 'client'") == "0" {
                sleep(Duration::from_millis(10)).await;
            }
            a.runner.kill_all().await.unwrap();
            b.postgres.promote(2, soon()).await.unwrap();
            assert!(!reader.wait().unwrap().success(), "a session from before the promotion is terminated");
            assert!(is_rejected(&b), "after the promotion");
            b.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert_eq!(refusal(&b), None);
        });
    }
}

#[test]
fn promotion_terminates_the_superusers_sessions_over_tcp() {
    if as_postgres("admission::promotion_terminates_the_superusers_sessions_over_tcp") {
        runtime().block_on(async {
            let a = start_new_primary(node("ka")).await;
            let b = join_as_standby(node("kb"), &a, &TimelineHistory::new()).await;
            let mut reader = client(&b, "SELECT pg_sleep(20)");
            reader.args(["-U", &b.postgres.current_settings().superuser.name]).stderr(Stdio::null());
            let mut reader = reader.spawn().unwrap();
            while b.query("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "0" {
                assert_eq!(reader.try_wait().unwrap(), None);
                sleep(Duration::from_millis(10)).await;
            }
            a.runner.kill_all().await.unwrap();
            b.postgres.promote(2, soon()).await.unwrap();
            assert!(!reader.wait().unwrap().success());
        });
    }
}

#[test]
fn asynchronous_promotion_keeps_client_sessions() {
    if as_postgres("admission::asynchronous_promotion_keeps_client_sessions") {
        runtime().block_on(async {
            let asynchronous = |name| node(name).reconfigured(|settings| settings.synchronous = false);
            let a = start_new_primary(asynchronous("ia")).await;
            a.query("CREATE ROLE client LOGIN");
            assert_eq!(refusal(&a), None);
            let b = join_as_standby(asynchronous("ib"), &a, &TimelineHistory::new()).await;
            let mut reader = client(&b, "SELECT pg_sleep(3)").stdout(Stdio::null()).spawn().unwrap();
            while b.query("SELECT count(*) FROM pg_stat_activity WHERE usename = 'client'") == "0" {
                sleep(Duration::from_millis(10)).await;
            }
            b.postgres.promote(2, soon()).await.unwrap();
            assert_eq!(refusal(&b), None);
            assert!(reader.wait().unwrap().success());
        });
    }
}

#[test]
fn agent_that_resumes_a_promotion_terminates_read_only_sessions() {
    if as_postgres("admission::agent_that_resumes_a_promotion_terminates_read_only_sessions") {
        runtime().block_on(async {
            let a = start_new_primary(node("ja")).await;
            a.query("SET synchronous_commit = local; CREATE ROLE client LOGIN");
            let b = join_as_standby(node("jb"), &a, &TimelineHistory::new()).await;
            let mut reader = client(&b, "SELECT pg_sleep(60)").stderr(Stdio::null()).spawn().unwrap();
            while b.query("SELECT count(*) FROM pg_stat_activity WHERE usename = 'client'") == "0" {
                sleep(Duration::from_millis(10)).await;
            }
            a.runner.kill_all().await.unwrap();
            b.postgres.adopt_sync_mode(soon()).await.unwrap();
            b.query("SELECT pg_promote()");
            assert!(reader.try_wait().unwrap().is_none(), "the process is still running");
            b.postgres.set_sync_standbys(&SyncStandbys::block_all(), soon()).await.unwrap();
            assert!(!reader.wait().unwrap().success());
            assert!(is_rejected(&b));
        });
    }
}
