//! Commits that wait for standbys, over a real PostgreSQL 15: what is said to be in force is so for everybody.

use crate::common::{Node, as_postgres, begun, process, runtime, soon, standby};
use primacy_postgres::{Error, Instant, Runner, SyncStandbys, requires_sync_standbys};
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Stdio};
use std::time::Duration;
use tokio::time::sleep;

fn acks(needed: usize, members: &[&str]) -> SyncStandbys {
    SyncStandbys { members: members.iter().map(|name| (*name).to_owned()).collect(), needed }
}

/// A primary where commits wait for others, and two that stream from it.
async fn three(names: [&str; 3]) -> [Node; 3] {
    let a = begun(Node::new(names[0]).but(|settings| settings.synchronous = true)).await;
    let (b, c) = (standby(names[1], &a).await, standby(names[2], &a).await);
    [a, b, c]
}

/// What it can't prove within a moment.
async fn try_for(node: &Node, wanted: &SyncStandbys) -> Result<(), Error> {
    node.postgres.set_sync_standbys(wanted, Instant::now() + Duration::from_secs(1)).await
}

/// A commit that waits for standbys.
async fn waiting(node: &Node) -> Child {
    let commit = node.session("SELECT pg_logical_emit_message(true, 'test', 'x')");
    let until = soon();
    while node.ask("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'") == "0" {
        assert!(Instant::now() < until, "it doesn't wait");
        sleep(Duration::from_millis(10)).await;
    }
    commit
}

#[test]
fn commits_wait_from_the_start_on_and_then_for_as_many_as_are_required() {
    if as_postgres("acks::commits_wait_from_the_start_on_and_then_for_as_many_as_are_required") {
        runtime().block_on(async {
            let [a, b, c] = three(["aa", "ab", "ac"]).await;
            assert_eq!(a.postgres.probe(soon()).await.unwrap().acks, Some(SyncStandbys::block_all()));
            let mut first = waiting(&a).await;
            let one = acks(1, &["ab", "ac"]);
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            assert!(first.wait().unwrap().success());
            assert_eq!(a.postgres.probe(soon()).await.unwrap().acks, Some(one));

            let receivers = [&b, &c].map(|node| process(node, "walreceiver"));
            kill_process(receivers[0], Signal::STOP).unwrap();
            a.ask("SELECT pg_logical_emit_message(true, 'test', 'y')");
            a.postgres.set_sync_standbys(&acks(2, &["ab", "ac"]), soon()).await.unwrap();
            let mut second = waiting(&a).await;
            kill_process(receivers[0], Signal::CONT).unwrap();
            assert!(second.wait().unwrap().success());

            receivers.iter().for_each(|pid| kill_process(*pid, Signal::STOP).unwrap());
            let mut third = waiting(&a).await;
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(third.wait().unwrap().success(), "nobody has to have it any more");
            receivers.iter().for_each(|pid| kill_process(*pid, Signal::CONT).unwrap());
            a.postgres.set_sync_standbys(&acks(1, &["ac"]), soon()).await.unwrap();
            a.ask("SELECT pg_logical_emit_message(true, 'test', 'z')");
        });
    }
}

#[test]
fn nothing_is_in_force_before_each_walsender_goes_by_it() {
    if as_postgres("acks::nothing_is_in_force_before_each_walsender_goes_by_it") {
        runtime().block_on(async {
            let [a, _b, _c] = three(["ba", "bb", "bc"]).await;
            let sender = a.ask("SELECT pid FROM pg_stat_replication WHERE application_name = 'bb'");
            let sender = Pid::from_raw(sender.parse().unwrap()).unwrap();
            let fails = async |wanted: SyncStandbys| {
                let done = try_for(&a, &wanted).await;
                assert!(matches!(done, Err(Error::TimedOut(_))), "{wanted:?}: {done:?}");
            };
            kill_process(sender, Signal::STOP).unwrap();
            fails(acks(1, &["bb", "bc"])).await;
            kill_process(sender, Signal::CONT).unwrap();
            a.postgres.set_sync_standbys(&acks(1, &["bb", "bc"]), soon()).await.unwrap();
            kill_process(sender, Signal::STOP).unwrap();
            fails(acks(1, &["bc"])).await;
            fails(acks(2, &["bb", "bc"])).await;
            kill_process(sender, Signal::CONT).unwrap();
            a.postgres.set_sync_standbys(&acks(2, &["bb", "bc"]), soon()).await.unwrap();
        });
    }
}

#[test]
fn a_try_that_was_cut_short_is_no_proof_for_the_next_one() {
    if as_postgres("acks::a_try_that_was_cut_short_is_no_proof_for_the_next_one") {
        runtime().block_on(async {
            let [a, _b, _c] = three(["ca", "cb", "cc"]).await;
            let one = acks(1, &["cb", "cc"]);
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            // It tells the others whether commits wait at all.
            let checkpointer = process(&a, "checkpointer");
            kill_process(checkpointer, Signal::STOP).unwrap();
            for _ in 0..2 {
                let done = try_for(&a, &one).await;
                assert!(matches!(done, Err(Error::TimedOut(_) | Error::Sql { .. })), "{done:?}");
            }
            kill_process(checkpointer, Signal::CONT).unwrap();
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
        });
    }
}

#[test]
fn who_goes_while_commits_are_about_to_wait_for_it_ends_that() {
    if as_postgres("acks::who_goes_while_commits_are_about_to_wait_for_it_ends_that") {
        runtime().block_on(async {
            let [a, b, _c] = three(["ga", "gb", "gc"]).await;
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            let checkpointer = process(&a, "checkpointer");
            kill_process(checkpointer, Signal::STOP).unwrap();
            let one = acks(1, &["gb"]);
            let goes = async {
                sleep(Duration::from_secs(1)).await;
                b.runner.kill_all().await.unwrap();
            };
            let (required, ()) = tokio::join!(a.postgres.set_sync_standbys(&one, soon()), goes);
            kill_process(checkpointer, Signal::CONT).unwrap();
            assert!(matches!(required, Err(Error::Unfit(_))), "{required:?}");
        });
    }
}

#[test]
fn what_somebody_else_has_set_does_not_stay() {
    if as_postgres("acks::what_somebody_else_has_set_does_not_stay") {
        runtime().block_on(async {
            let [a, _b, _c] = three(["da", "db", "dc"]).await;
            let one = acks(1, &["db"]);
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            a.ask("ALTER SYSTEM SET synchronous_standby_names = '*'");
            a.ask("SELECT pg_reload_conf()");
            while a.postgres.probe(soon()).await.unwrap().acks.is_some() {
                sleep(Duration::from_millis(20)).await;
            }
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            assert_eq!(a.postgres.probe(soon()).await.unwrap().acks, Some(one));
        });
    }
}

#[test]
fn a_server_that_outlived_its_agent_is_told_of_another_mode() {
    if as_postgres("acks::a_server_that_outlived_its_agent_is_told_of_another_mode") {
        runtime().block_on(async {
            let [a, b, _c] = three(["ea", "eb", "ec"]).await;
            a.postgres.set_sync_standbys(&acks(1, &["eb"]), soon()).await.unwrap();
            let waits = |node: &Node| requires_sync_standbys(&node.root.join("data"));
            assert_eq!([waits(&a), waits(&b)], [true, false]);
            let said = || std::fs::read_to_string(a.root.join("data/primacy.acks.conf")).unwrap();
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(!waits(&a) && said().starts_with("synchronous_standby_names = ''\n"), "{}", said());
            let ending = a.with_settings(|settings| settings.ends_synchronous = true);
            ending.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(said().starts_with('#'), "what the user has set elsewhere counts: {}", said());
            let asynchronous = a.with_settings(|settings| settings.synchronous = false);
            asynchronous.adopt_sync_mode(soon()).await.unwrap();
            a.ask("SELECT pg_logical_emit_message(true, 'test', 'x')");
            let synchronous = b.with_settings(|settings| settings.synchronous = true);
            synchronous.adopt_sync_mode(soon()).await.unwrap();
            let until = soon();
            while synchronous.probe(soon()).await.unwrap().acks != Some(SyncStandbys::block_all()) {
                assert!(Instant::now() < until, "commits would be acknowledged from its promotion on");
                sleep(Duration::from_millis(20)).await;
            }
        });
    }
}

#[test]
fn roles_and_databases_whose_commits_do_not_wait_are_found() {
    if as_postgres("acks::roles_and_databases_whose_commits_do_not_wait_are_found") {
        runtime().block_on(async {
            let a = begun(Node::new("fa").but(|settings| settings.synchronous = true)).await;
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(a.postgres.async_commit_overrides(soon()).await.unwrap().is_empty());
            for statement in [
                "CREATE ROLE bob",
                "ALTER ROLE bob SET synchronous_commit = remote_apply",
                "ALTER ROLE bob IN DATABASE postgres SET synchronous_commit = 'local'",
                "ALTER DATABASE postgres SET synchronous_commit = 'off'",
                "ALTER SYSTEM SET synchronous_commit = remote_write",
            ] {
                a.ask(statement);
            }
            let expected = [
                "all roles in database postgres: off",
                "role bob in database postgres: local",
                "server: remote_write",
            ];
            assert_eq!(a.postgres.async_commit_overrides(soon()).await.unwrap(), expected);
        });
    }
}

#[test]
fn a_wait_that_is_cancelled_has_committed_and_warns() {
    if as_postgres("acks::a_wait_that_is_cancelled_has_committed_and_warns") {
        runtime().block_on(async {
            let a = begun(Node::new("ha").but(|settings| settings.synchronous = true)).await;
            a.ask("SET synchronous_commit = off; CREATE TABLE rows ()");
            let waits = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
            let mut client = a.psql("INSERT INTO rows DEFAULT VALUES");
            let client = client.stderr(Stdio::piped()).spawn().unwrap();
            let until = soon();
            while a.ask(waits).is_empty() {
                assert!(Instant::now() < until, "it doesn't wait");
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(a.ask("SELECT count(*) FROM rows"), "0", "nobody is shown it yet");
            a.ask(&format!("SELECT pg_cancel_backend(pid) FROM ({waits}) AS waits"));
            let done = client.wait_with_output().unwrap();
            let said = String::from_utf8(done.stderr).unwrap();
            assert!(done.status.success() && said.contains("canceling wait"), "{said}");
            assert_eq!(a.ask("SELECT count(*) FROM rows"), "1");
        });
    }
}

/// PostgreSQL would let clients in at once, and commits that still wait would be seen.
#[test]
fn after_a_crash_it_does_not_start_again_by_itself() {
    if as_postgres("acks::after_a_crash_it_does_not_start_again_by_itself") {
        runtime().block_on(async {
            let a = begun(Node::new("ia").but(|settings| settings.synchronous = true)).await;
            a.ask("ALTER SYSTEM SET restart_after_crash = on");
            a.postgres.set_sync_standbys(&acks(1, &["ib"]), soon()).await.unwrap();
            kill_process(process(&a, "walwriter"), Signal::KILL).unwrap();
            let until = soon();
            while a.postgres.postmaster_pid().is_some() {
                assert!(Instant::now() < until, "it goes on");
                sleep(Duration::from_millis(20)).await;
            }
        });
    }
}

#[test]
fn chosen_standbys_show_as_sync_and_a_priority_of_before_proves_nothing() {
    if as_postgres("acks::chosen_standbys_show_as_sync_and_a_priority_of_before_proves_nothing") {
        runtime().block_on(async {
            let [a, _b, _c] = three(["sa", "s-b", "sc"]).await;
            let a = a.but(|settings| settings.chosen = true);
            let states =
                "SELECT string_agg(sync_state, ' ' ORDER BY application_name) FROM pg_stat_replication";
            // The priority of the first is the one that it would have in the end, that of the second the one on the way.
            for name in ["s-b", "sc"] {
                a.postgres.set_sync_standbys(&acks(2, &["s-b", "sc"]), soon()).await.unwrap();
                assert_eq!(a.ask("SHOW synchronous_standby_names"), r#"2 ("s-b",sc)"#);
                let sender =
                    a.ask(&format!("SELECT pid FROM pg_stat_replication WHERE application_name = '{name}'"));
                let sender = Pid::from_raw(sender.parse().unwrap()).unwrap();
                kill_process(sender, Signal::STOP).unwrap();
                let tries = [try_for(&a, &acks(1, &[name])).await, try_for(&a, &acks(1, &[name])).await];
                kill_process(sender, Signal::CONT).unwrap();
                assert!(tries.iter().all(Result::is_err), "{name}: {tries:?}");
            }
            a.postgres.set_sync_standbys(&acks(1, &["sc"]), soon()).await.unwrap();
            assert_eq!(
                (a.ask("SHOW synchronous_standby_names"), a.ask(states)),
                ("sc".into(), "async sync".into())
            );
        });
    }
}
