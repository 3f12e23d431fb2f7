//! The commit library in a real server: its effect on cancelled commits, and starts at which it cannot be loaded.

use crate::common::{BIN, Node, as_postgres, runtime, soon, start_new_primary};
use primacy_commit::{FILE_NAME, LIBRARY};
use primacy_postgres::{Instant, LibraryState, Postgres, SyncStandbys};
use serde_json::json;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// A primary with the table `t`, whose commits wait until [`release`].
async fn blocked_primary(name: &str) -> Node {
    let node = Node::with(name, &[], &[("max_prepared_transactions", "5")]);
    let node = start_new_primary(node.reconfigured(|settings| settings.synchronous = true)).await;
    node.query("SET synchronous_commit = local; CREATE TABLE t (n int PRIMARY KEY)");
    node
}

async fn release(node: &Node) {
    node.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
}

fn wait_for(node: &Node, query: &str, expected: &str) {
    let until = Instant::now() + Duration::from_secs(20);
    while node.query(query) != expected {
        assert!(Instant::now() < until, "{query} does not return {expected}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn wait_for_waiters(node: &Node, count: usize) {
    wait_for(node, &format!("SELECT count(*) {WAITING}"), &count.to_string());
}

/// Sends each statement as a query of its own.
fn client(node: &Node, statements: &[&str]) -> Child {
    let mut psql = node.psql("SELECT");
    for statement in statements {
        psql.args(["-c", statement]);
    }
    psql.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn errors(client: Child) -> String {
    String::from_utf8(client.wait_with_output().unwrap().stderr).unwrap()
}

fn assert_disconnected(client: Child) {
    let errors = errors(client);
    assert!(errors.starts_with("server closed the connection unexpectedly"), "{errors}");
}

#[test]
fn a_cancelled_or_terminated_commit_keeps_waiting() {
    if as_postgres("commit_library::a_cancelled_or_terminated_commit_keeps_waiting") {
        runtime().block_on(async {
            let a = blocked_primary("cancelled").await;
            for (index, function) in ["pg_cancel_backend", "pg_terminate_backend"].into_iter().enumerate() {
                let commit = client(&a, &[&format!("INSERT INTO t VALUES ({index})")]);
                wait_for_waiters(&a, index + 1);
                a.query(&format!("SELECT {function}(pid) {WAITING}"));
                assert_disconnected(commit);
            }
            let procedure = "DO $$ BEGIN INSERT INTO t VALUES (2); COMMIT; END $$";
            assert_disconnected(client(&a, &["SET statement_timeout = '1s'", procedure]));
            assert_eq!(a.query("SELECT count(*) FROM t"), "0");
            assert_eq!(a.postgres.probe(soon()).await.unwrap().waiting_commits, 3);
            release(&a).await;
            wait_for(&a, "SELECT count(*) FROM t", "3");
            wait_for(&a, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'psql'", "1");
        });
    }
}

#[test]
fn cancelled_two_phase_statements_keep_waiting() {
    if as_postgres("commit_library::cancelled_two_phase_statements_keep_waiting") {
        runtime().block_on(async {
            let a = blocked_primary("two-phase").await;
            for name in ["1", "2"] {
                let work = format!("BEGIN; INSERT INTO t VALUES ({name}); PREPARE TRANSACTION '{name}'");
                a.query(&format!("SET synchronous_commit = local; {work}"));
            }
            let statements =
                ["COMMIT PREPARED '1'", "ROLLBACK PREPARED '2'", "BEGIN; PREPARE TRANSACTION '3'"];
            let clients = statements.map(|statement| client(&a, &[statement]));
            wait_for_waiters(&a, 3);
            a.query(&format!("SELECT pg_cancel_backend(pid) {WAITING}"));
            clients.into_iter().for_each(assert_disconnected);
            assert_eq!(a.query("SELECT count(*) FROM t"), "0");
            release(&a).await;
            wait_for(&a, "TABLE t", "1");
            wait_for(&a, "SELECT gid FROM pg_prepared_xacts", "3");
        });
    }
}

#[test]
fn signals_have_their_usual_effect_outside_a_commit() {
    if as_postgres("commit_library::signals_have_their_usual_effect_outside_a_commit") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("outside")).await;
            a.query("CREATE TABLE t (n int)");
            let histories: [&[&str]; 3] = [
                &["INSERT INTO t VALUES (1)"],
                &["COMMIT PREPARED 'none'"],
                &["BEGIN", "SAVEPOINT s", "COMMIT PREPARED 'none'", "ROLLBACK TO s"],
            ];
            for history in histories {
                let statements =
                    [history, &["SET statement_timeout = '50ms'", "SELECT pg_sleep(30)"]].concat();
                let errors = errors(client(&a, &statements));
                assert!(errors.ends_with("due to statement timeout\n"), "{history:?}: {errors}");
            }
            // Most of the time in this loop is spent in commits.
            let endless = "DO $$ BEGIN LOOP INSERT INTO t VALUES (1); COMMIT; END LOOP; END $$";
            for _ in 0..10 {
                let errors = errors(client(&a, &["SET statement_timeout = '50ms'", endless]));
                assert!(errors.contains("canceling statement"), "{errors}");
            }
        });
    }
}

#[test]
fn a_commit_that_is_replicated_soon_after_a_cancel_request_succeeds() {
    if as_postgres("commit_library::a_commit_that_is_replicated_soon_after_a_cancel_request_succeeds") {
        runtime().block_on(async {
            let a = blocked_primary("soon").await;
            // The session outlives the timer that the cancel request has started.
            let commit = client(&a, &["INSERT INTO t VALUES (1)", "SELECT pg_sleep(1.5)"]);
            wait_for_waiters(&a, 1);
            a.query("ALTER SYSTEM SET synchronous_standby_names = ''");
            a.query(&format!("SELECT pg_cancel_backend(pid), pg_sleep(0.05), pg_reload_conf() {WAITING}"));
            assert_eq!(errors(commit), "");
        });
    }
}

#[test]
fn a_shutdown_is_clean_and_shows_no_waiting_commit() {
    if as_postgres("commit_library::a_shutdown_is_clean_and_shows_no_waiting_commit") {
        runtime().block_on(async {
            let a = blocked_primary("shutdown").await;
            let terminated = client(&a, &["INSERT INTO t VALUES (1)"]);
            wait_for_waiters(&a, 1);
            a.query(&format!("SELECT pg_terminate_backend(pid) {WAITING}"));
            assert_disconnected(terminated);
            let commit = client(&a, &["INSERT INTO t VALUES (2)"]);
            wait_for_waiters(&a, 2);
            let retry = client(&a, &["INSERT INTO t VALUES (2) ON CONFLICT DO NOTHING"]);
            wait_for(&a, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1");
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            assert!(a.inspected().await.clean);
            assert_disconnected(commit);
            assert!(errors(retry).contains("terminating connection"));
        });
    }
}

#[test]
fn enforcement_raises_synchronous_commit_except_for_the_agent() {
    if as_postgres("commit_library::enforcement_raises_synchronous_commit_except_for_the_agent") {
        runtime().block_on(async {
            let a = blocked_primary("enforced").await;
            a.query("SET synchronous_commit = local; CREATE ROLE app; GRANT ALL ON t TO app; DROP ROLE replicator");
            a.query("ALTER SYSTEM SET primacy.enforce_synchronous_commit = on");
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            a.postgres.prepare_roles(soon()).await.unwrap();
            assert_eq!(a.query("SELECT count(*) FROM pg_roles WHERE rolname = 'replicator'"), "1");
            let statements = [
                "SET ROLE app",
                "SET primacy.enforce_synchronous_commit = off",
                "SET synchronous_commit = off",
                "INSERT INTO t VALUES (1)",
                "SHOW synchronous_commit",
            ];
            let commit = client(&a, &statements);
            wait_for_waiters(&a, 1);
            release(&a).await;
            let output = commit.wait_with_output().unwrap();
            assert!(String::from_utf8_lossy(&output.stderr).contains("permission denied"), "{output:?}");
            assert!(output.stdout.ends_with(b"off\n"), "{output:?}");
        });
    }
}

async fn publisher() -> Node {
    let publisher = start_new_primary(Node::with("publisher", &[], &[("wal_level", "logical")])).await;
    publisher.query("CREATE TABLE t (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t");
    publisher
}

fn subscription_to(publisher: &Node) -> String {
    let source =
        format!("host={} port={} user=postgres", publisher.root.join("run").display(), publisher.port);
    format!("CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION p")
}

/// A subscriber with default options whose commits wait until [`release`], and its publisher, which has sent it one row since then.
async fn blocked_subscription() -> (Node, Node) {
    let publisher = publisher().await;
    let subscriber = blocked_primary("subscriber").await;
    release(&subscriber).await;
    subscriber.query(&subscription_to(&publisher));
    wait_for(&subscriber, "SELECT srsubstate FROM pg_subscription_rel", "r");
    subscriber.postgres.set_sync_standbys(&SyncStandbys::block_all(), soon()).await.unwrap();
    publisher.query("INSERT INTO t VALUES (1)");
    wait_for_waiters(&subscriber, 1);
    (publisher, subscriber)
}

/// The query for whether the publisher may discard all changes that it has now.
fn is_confirmed(publisher: &Node) -> String {
    let end = publisher.query("SELECT pg_current_wal_lsn()");
    format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots WHERE slot_name = 's'")
}

#[test]
fn a_subscription_confirms_only_replicated_changes() {
    if as_postgres("commit_library::a_subscription_confirms_only_replicated_changes") {
        runtime().block_on(async {
            let (publisher, subscriber) = blocked_subscription().await;
            let is_confirmed = is_confirmed(&publisher);
            for function in ["pg_cancel_backend", "pg_terminate_backend"] {
                subscriber.query(&format!("SELECT {function}(pid), pg_sleep(1.5) {WAITING}"));
                assert_eq!(publisher.query(&is_confirmed), "f", "after {function}");
            }
            assert_eq!(subscriber.postgres.async_commit_overrides(soon()).await.unwrap(), [""; 0]);
            release(&subscriber).await;
            wait_for(&publisher, &is_confirmed, "t");
            assert_eq!(subscriber.query("TABLE t"), "1");
        });
    }
}

#[test]
fn a_shutdown_ends_a_waiting_subscription_without_a_report() {
    if as_postgres("commit_library::a_shutdown_ends_a_waiting_subscription_without_a_report") {
        runtime().block_on(async {
            let (publisher, subscriber) = blocked_subscription().await;
            let is_confirmed = is_confirmed(&publisher);
            subscriber.postgres.stop(&subscriber.runner, soon()).await.unwrap();
            assert!(subscriber.inspected().await.clean);
            wait_for(&publisher, "SELECT active FROM pg_replication_slots WHERE slot_name = 's'", "f");
            assert_eq!(publisher.query(&is_confirmed), "f");
        });
    }
}

#[test]
fn a_table_keeps_its_slot_while_the_end_of_its_copy_cannot_be_replicated() {
    if as_postgres("commit_library::a_table_keeps_its_slot_while_the_end_of_its_copy_cannot_be_replicated") {
        runtime().block_on(async {
            let publisher = publisher().await;
            publisher.query("INSERT INTO t VALUES (1)");
            let subscriber = blocked_primary("subscriber").await;
            release(&subscriber).await;
            // The copy cannot insert its row until the other session ends.
            let holder = client(&subscriber, &["BEGIN", "INSERT INTO t VALUES (1)", "SELECT pg_sleep(60)"]);
            let sleeper = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
            wait_for(&subscriber, &format!("SELECT count(*) {sleeper}"), "1");
            subscriber.query(&subscription_to(&publisher));
            wait_for(&subscriber, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1");
            wait_for(&publisher, &is_confirmed(&publisher), "t");
            subscriber.postgres.set_sync_standbys(&SyncStandbys::block_all(), soon()).await.unwrap();
            subscriber.query(&format!("SELECT pg_terminate_backend(pid) {sleeper}"));
            errors(holder);
            wait_for(&subscriber, &format!("SELECT count(*) > 0 {WAITING}"), "t");
            subscriber.query("SELECT pg_sleep(2)");
            assert_eq!(publisher.query("SELECT count(*) FROM pg_replication_slots"), "2");
            release(&subscriber).await;
            wait_for(&subscriber, "SELECT srsubstate FROM pg_subscription_rel", "r");
            assert_eq!(publisher.query("SELECT slot_name FROM pg_replication_slots"), "s");
        });
    }
}

#[test]
fn a_session_with_a_temporary_table_ends_without_a_standby() {
    if as_postgres("commit_library::a_session_with_a_temporary_table_ends_without_a_standby") {
        runtime().block_on(async {
            let a = blocked_primary("temporary").await;
            let statements = ["SET synchronous_commit = local", "CREATE TEMP TABLE x ()", "RESET ALL"];
            assert_eq!(errors(client(&a, &statements)), "");
            wait_for(&a, "SELECT count(*) FROM pg_class WHERE relname = 'x'", "0");
        });
    }
}

async fn restart(node: &Node) {
    node.postgres.stop(&node.runner, soon()).await.unwrap();
    node.postgres.start_primary(&node.runner, soon()).await.unwrap();
}

/// Checks the library's state, and the value to which a restart would change `primacy.commit_library`.
async fn assert_state(node: &Node, state: LibraryState, pending: Option<&str>) -> String {
    let library = node.postgres.commit_library(soon()).await.unwrap();
    assert_eq!(library.state, state, "{library:?}");
    let parameters = node.postgres.pending_restart(state, soon()).await.unwrap();
    assert_eq!(parameters["primacy.commit_library"]["new_value"], json!(pending));
    library.error.unwrap_or_default()
}

#[test]
fn a_change_of_the_setting_is_a_pending_restart() {
    if as_postgres("commit_library::a_change_of_the_setting_is_a_pending_restart") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("pending")).await;
            assert_state(&a, LibraryState::Active, None).await;
            let a = a.reconfigured(|settings| settings.commit_library = false);
            assert_state(&a, LibraryState::Active, Some("off")).await;
            restart(&a).await;
            assert_state(&a, LibraryState::Off, None).await;
            let a = a.reconfigured(|settings| settings.commit_library = true);
            assert_state(&a, LibraryState::PendingRestart, Some("on")).await;
            fs::write(a.root.join("run").join(FILE_NAME), &LIBRARY[..LIBRARY.len() / 3]).unwrap();
            restart(&a).await;
            assert_state(&a, LibraryState::Active, None).await;
        });
    }
}

#[test]
fn an_unusable_file_prevents_no_start_and_asks_for_no_restart() {
    if as_postgres("commit_library::an_unusable_file_prevents_no_start_and_asks_for_no_restart") {
        runtime().block_on(async {
            let mut a = Node::new("unusable");
            let copy = a.root.join(FILE_NAME);
            let mut settings = a.postgres.current_settings().as_ref().clone();
            settings.packaged_library = Some(copy.clone());
            a.postgres = Postgres::new(settings);
            // As on a full disk, the file cannot be written.
            fs::create_dir(a.root.join("run").join(FILE_NAME)).unwrap();
            let a = start_new_primary(a).await;
            assert!(assert_state(&a, LibraryState::Failed, None).await.contains("there is no copy"));
            fs::write(&copy, LIBRARY).unwrap();
            assert_state(&a, LibraryState::PendingRestart, Some("on")).await;
            for length in [0, LIBRARY.len() / 3] {
                fs::write(&copy, &LIBRARY[..length]).unwrap();
                restart(&a).await;
                assert!(assert_state(&a, LibraryState::Failed, None).await.contains("does not load"));
            }
            fs::write(&copy, LIBRARY).unwrap();
            restart(&a).await;
            assert_state(&a, LibraryState::Active, None).await;
        });
    }
}

#[test]
fn a_path_that_the_loader_would_split_is_not_used() {
    if as_postgres("commit_library::a_path_that_the_loader_would_split_is_not_used") {
        runtime().block_on(async {
            for name in ["a b", "a:b"] {
                let a = Node::new("split");
                let run_dir = a.root.join(name);
                fs::create_dir(&run_dir).unwrap();
                let a = start_new_primary(a.reconfigured(|settings| settings.run_dir = run_dir)).await;
                assert!(assert_state(&a, LibraryState::Failed, None).await.contains("cannot express"));
            }
        });
    }
}

#[test]
fn a_server_that_does_not_activate_the_library_asks_for_no_restart() {
    if as_postgres("commit_library::a_server_that_does_not_activate_the_library_asks_for_no_restart") {
        runtime().block_on(async {
            // A library that is loaded later removes the hook, as a faulty extension could.
            let a = Node::new("inactive");
            let source = a.root.join("faulty.c");
            let code = "extern void *shmem_startup_hook __attribute__((weak));
                __attribute__((constructor)) static void load(void) { if (&shmem_startup_hook) shmem_startup_hook = 0; }";
            fs::write(&source, code).unwrap();
            let faulty = source.with_extension("so");
            let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&faulty, &source]).status();
            assert!(compiled.unwrap().success());
            let bin_dir = a.root.join("bin");
            fs::create_dir(&bin_dir).unwrap();
            let mut a = start_new_primary(a).await;
            for program in ["pg_controldata", "pg_waldump"] {
                symlink(format!("{BIN}/{program}"), bin_dir.join(program)).unwrap();
            }
            // The loader initializes the last library of the list first.
            let wrapper = format!("#!/bin/sh\nLD_PRELOAD={}:$LD_PRELOAD exec {BIN}/postgres \"$@\"\n", faulty.display());
            fs::write(bin_dir.join("postgres"), wrapper).unwrap();
            fs::set_permissions(bin_dir.join("postgres"), fs::Permissions::from_mode(0o755)).unwrap();
            a = a.reconfigured(|settings| settings.bin_dir = bin_dir);
            restart(&a).await;
            assert!(assert_state(&a, LibraryState::Failed, None).await.contains("has not activated it"));
        });
    }
}
