//! The agent's persistent sessions.

use crate::common::{Node, as_postgres, primary, runtime, soon, start_new_primary};
use primacy_postgres::Instant;
use std::fs;
use std::process::Child;
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(50);

/// The client backends whose title contains `text`, counted without SQL.
fn backends(node: &Node, text: &str) -> usize {
    let pid = node.postgres.postmaster_pid().unwrap();
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    let titles =
        children.split(' ').filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
    titles.filter(|title| title.contains("[local]") && title.contains(text)).count()
}

/// Probes as the agent does until the client has finished.
async fn succeeds(node: &Node, mut client: Child) -> bool {
    while client.try_wait().unwrap().is_none() {
        drop(node.postgres.probe(soon()).await);
        node.postgres.check_sessions(false, soon()).await;
        sleep(PAUSE).await;
    }
    client.wait().unwrap().success()
}

#[test]
fn probes_behind_a_lock_do_not_pile_up() {
    if as_postgres("sessions::probes_behind_a_lock_do_not_pile_up") {
        runtime().block_on(async {
            let a = primary("s").await;
            let mut lock = a
                .psql("BEGIN; LOCK pg_authid")
                .args(["-c", "DO 'BEGIN PERFORM pg_sleep(3600); END'"])
                .spawn()
                .unwrap();
            while backends(&a, "] DO") == 0 {
                sleep(PAUSE).await;
            }
            let restarted = a.with_settings(|_| ());
            let before = backends(&a, "");
            for _ in 0..20 {
                restarted.probe(Instant::now() + 4 * PAUSE).await.unwrap_err();
            }
            assert!(backends(&a, "") <= before + 4);
            assert!(restarted.is_responsive(soon()).await);
            lock.kill().unwrap();
            lock.wait().unwrap();
        });
    }
}

#[test]
fn each_new_session_prepares_the_status_query() {
    if as_postgres("sessions::each_new_session_prepares_the_status_query") {
        runtime().block_on(async {
            let a = primary("s").await;
            let own = "FROM pg_stat_activity WHERE application_name = 'primacy'";
            for _ in 0..2 {
                let before = a.position().await;
                a.query("CREATE TABLE t (); DROP TABLE t");
                assert!(a.postgres.probe(soon()).await.unwrap().position.lsn > before.lsn);
                assert_ne!(a.query(&format!("SELECT count(*) {own} AND query LIKE '%; EXECUTE %'")), "0");
                a.query(&format!("SELECT pg_terminate_backend(pid, 5000) {own}"));
            }
        });
    }
}

#[test]
fn databases_can_be_copied_closed_and_dropped() {
    if as_postgres("sessions::databases_can_be_copied_closed_and_dropped") {
        runtime().block_on(async {
            let a = primary("d").await;
            let statements = [
                ("template1", "CREATE DATABASE app TEMPLATE postgres"),
                ("app", "ALTER DATABASE template1 ALLOW_CONNECTIONS false"),
                ("app", "DROP DATABASE postgres"),
            ];
            for (database, statement) in statements {
                assert!(
                    succeeds(&a, a.psql(statement).args(["-d", database]).spawn().unwrap()).await,
                    "{statement}"
                );
                a.postgres.probe(soon()).await.unwrap();
            }
            a.with_settings(|_| ()).probe(soon()).await.unwrap();
        });
    }
}

#[test]
fn triggers_do_not_fire_and_terminated_sessions_are_replaced() {
    if as_postgres("sessions::triggers_do_not_fire_and_terminated_sessions_are_replaced") {
        runtime().block_on(async {
let a = primary("e").await;
let login = a.postgres.current_settings().has(primacy_postgres::Feature::LoginTriggers);
let event = if login { "login" } else { "ddl_command_start" };
a.query(&format!(
                "CREATE FUNCTION fail() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END'; \
                 CREATE EVENT TRIGGER fail ON {event} EXECUTE FUNCTION fail(); \
                 SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'primacy'"
));
a.postgres.probe(soon()).await.unwrap();
let renamed = a.with_settings(|settings| settings.rewind.name = "another".into());
renamed.prepare_roles(soon()).await.unwrap();
});
    }
}

#[test]
fn statements_use_the_deadline_of_their_operation() {
    if as_postgres("sessions::statements_use_the_deadline_of_their_operation") {
        runtime().block_on(async {
            let a = primary("t").await;
            // The user's statement timeout must not apply to the agent.
            a.run_sql("ALTER ROLE postgres SET statement_timeout = 1").await;
            a.postgres.checkpoint(soon()).await.unwrap();
            a.postgres.probe(Instant::now() + Duration::from_secs(90 * 86_400)).await.unwrap();
        });
    }
}

#[test]
fn reports_too_many_connections() {
    if as_postgres("sessions::reports_too_many_connections") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("u", &[], &[("max_connections", "4")])).await;
            let mut sessions = Vec::new();
            let end = soon();
            loop {
                match a.with_settings(|_| ()).probe(soon()).await {
                    Err(error) if error.is_too_many_connections() => break,
                    result => assert!(Instant::now() < end, "{result:?}"),
                }
                // A connection slot becomes free once the session of this probe has ended.
                sleep(8 * PAUSE).await;
                sessions.push(a.session("SELECT pg_sleep(3600)"));
                sleep(Duration::from_millis(100)).await;
            }
            a.postgres.probe(soon()).await.expect("the earlier sessions are kept");
            for session in &mut sessions {
                session.kill().unwrap();
                session.wait().unwrap();
            }
        });
    }
}

#[test]
fn a_name_that_is_not_utf8_hides_no_other() {
    if as_postgres("sessions::a_name_that_is_not_utf8_hides_no_other") {
        runtime().block_on(async {
            for encoding in ["--encoding=UTF8", "--encoding=SQL_ASCII", "--encoding=EUC_JP"] {
                let a = start_new_primary(Node::with("enc", &[encoding, "--locale=C"], &[])).await;
                a.query("CREATE DATABASE legacy ENCODING 'LATIN1' TEMPLATE template0");
                a.query("CREATE ROLE app LOGIN PASSWORD 'secret'");
                let mut psql = a.psql("\\connect legacy");
                for statement in [
                    r#"CREATE DATABASE U&"b\00FCcher""#,
                    r#"CREATE ROLE U&"j\00FCrgen" LOGIN PASSWORD 'secret'"#,
                    r#"ALTER ROLE U&"j\00FCrgen" SET synchronous_commit = off"#,
                ] {
                    psql.args(["-c", statement]);
                }
                assert!(psql.output().unwrap().status.success());

                let mut databases = a.postgres.user_databases(soon()).await.unwrap();
                databases.sort();
                assert_eq!(databases, ["b\u{FFFD}cher", "legacy", "postgres"], "{encoding}");
                let roles = a.postgres.pooled_roles(soon()).await.unwrap();
                assert_eq!(roles.verifiers.keys().collect::<Vec<_>>(), ["app"]);
                let overrides = a.postgres.async_commit_overrides(soon()).await.unwrap();
                assert_eq!(overrides, ["role j\u{FFFD}rgen: off"]);
                let software = a.postgres.check_software(soon()).await.unwrap();
                assert_eq!(software.unchecked, ["b\u{FFFD}cher"]);
                assert!(software.problems.is_empty(), "{software:?}");
            }
        });
    }
}
