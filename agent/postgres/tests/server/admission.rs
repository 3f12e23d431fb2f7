//! Clients and a primary that has just begun, over a real PostgreSQL 15.

use crate::common::{BIN, Node, as_postgres, begun, joined, runtime, soon};
use primacy_postgres::{Runner, SyncStandbys, TimelineHistory};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::sleep;

/// One that clients may connect to by a line of the user's.
fn node(name: &str) -> Node {
    Node::new(name).but(|settings| {
        settings.synchronous = true;
        settings.wishes.pg_hba = vec!["host all client 127.0.0.1/32 trust".to_owned()];
    })
}

/// A session of a client.
fn client(node: &Node, sql: &str) -> Command {
    let mut psql = Command::new(format!("{BIN}/psql"));
    psql.args(["-X", "-q", "-A", "-t", "-h", "127.0.0.1", "-U", "client", "-d", "postgres"]);
    psql.args(["-p", &node.port.to_string(), "-c", sql]);
    psql
}

/// What it is told if it isn't let in.
fn refusal(node: &Node) -> Option<String> {
    let said = client(node, "SELECT 1").output().unwrap();
    (!said.status.success()).then(|| String::from_utf8(said.stderr).unwrap())
}

fn is_rejected(node: &Node) -> bool {
    refusal(node).is_some_and(|why| why.contains("pg_hba.conf rejects connection"))
}

#[test]
fn no_client_sees_what_perhaps_nobody_else_has() {
    if as_postgres("admission::no_client_sees_what_perhaps_nobody_else_has") {
        runtime().block_on(async {
            let a = begun(node("ha")).await;
            a.ask("SET synchronous_commit = local; CREATE ROLE client LOGIN");
            assert!(is_rejected(&a), "its first start");
            let b = joined(node("hb"), &a, &TimelineHistory::new()).await;
            assert_eq!(refusal(&b), None, "a standby");
            let one = SyncStandbys { members: ["hb".to_owned()].into(), needed: 1 };
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            assert_eq!(refusal(&a), None);

            a.runner.kill_all().await.unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert!(is_rejected(&a), "it was started again");
            a.postgres.set_sync_standbys(&SyncStandbys::block_all(), soon()).await.unwrap();
            assert!(is_rejected(&a), "nothing is acknowledged yet");
            // Another agent takes it over.
            let next = a.with_settings(|_| ());
            next.adopt_sync_mode(soon()).await.unwrap();
            next.reconfigure(next.current_settings().wishes.clone(), soon()).await.unwrap();
            assert!(is_rejected(&a), "still not");
            let next = a.with_settings(|settings| settings.rewind.name = "another".to_owned());
            next.adopt_sync_mode(soon()).await.unwrap();
            next.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert_eq!(refusal(&a), None, "commits wait for nobody");

            let mut reader = client(&b, "SELECT pg_sleep(60)").stderr(Stdio::null()).spawn().unwrap();
            while b.ask("SELECT count(*) FROM pg_stat_activity WHERE usename = 'client'") == "0" {
                sleep(Duration::from_millis(10)).await;
            }
            a.runner.kill_all().await.unwrap();
            b.postgres.promote(2, soon()).await.unwrap();
            assert!(!reader.wait().unwrap().success(), "it began while that was a standby");
            assert!(is_rejected(&b), "it was promoted");
            b.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert_eq!(refusal(&b), None);
        });
    }
}

#[test]
fn where_commits_wait_for_nobody_clients_stay() {
    if as_postgres("admission::where_commits_wait_for_nobody_clients_stay") {
        runtime().block_on(async {
            let asynchronous = |name| node(name).but(|settings| settings.synchronous = false);
            let a = begun(asynchronous("ia")).await;
            a.ask("CREATE ROLE client LOGIN");
            assert_eq!(refusal(&a), None);
            let b = joined(asynchronous("ib"), &a, &TimelineHistory::new()).await;
            let mut reader = client(&b, "SELECT pg_sleep(3)").stdout(Stdio::null()).spawn().unwrap();
            while b.ask("SELECT count(*) FROM pg_stat_activity WHERE usename = 'client'") == "0" {
                sleep(Duration::from_millis(10)).await;
            }
            b.postgres.promote(2, soon()).await.unwrap();
            assert_eq!(refusal(&b), None);
            assert!(reader.wait().unwrap().success());
        });
    }
}

#[test]
fn whoever_takes_over_a_promotion_ends_the_sessions_that_a_standby_had() {
    if as_postgres("admission::whoever_takes_over_a_promotion_ends_the_sessions_that_a_standby_had") {
        runtime().block_on(async {
            let a = begun(node("ja")).await;
            a.ask("SET synchronous_commit = local; CREATE ROLE client LOGIN");
            let b = joined(node("jb"), &a, &TimelineHistory::new()).await;
            let mut reader = client(&b, "SELECT pg_sleep(60)").stderr(Stdio::null()).spawn().unwrap();
            while b.ask("SELECT count(*) FROM pg_stat_activity WHERE usename = 'client'") == "0" {
                sleep(Duration::from_millis(10)).await;
            }
            a.runner.kill_all().await.unwrap();
            b.postgres.adopt_sync_mode(soon()).await.unwrap();
            b.ask("SELECT pg_promote()");
            assert!(reader.try_wait().unwrap().is_none(), "it goes on");
            b.postgres.set_sync_standbys(&SyncStandbys::block_all(), soon()).await.unwrap();
            assert!(!reader.wait().unwrap().success());
            assert!(is_rejected(&b));
        });
    }
}
