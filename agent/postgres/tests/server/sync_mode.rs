//! Synchronous standbys: a change is reported as applied only when every server process uses it.

use crate::common::{Node, as_postgres, join_as_standby, process, runtime, soon, standby, start_new_primary};
use primacy_postgres::{Error, Instant, Runner, SyncStandbys, TimelineHistory, requires_sync_standbys};
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Stdio};
use std::time::Duration;
use tokio::time::sleep;

fn standbys(needed: usize, members: &[&str]) -> SyncStandbys {
    SyncStandbys { members: members.iter().map(|name| (*name).to_owned()).collect(), needed }
}

/// A primary in synchronous mode, with two standbys.
async fn three_nodes(names: [&str; 3]) -> [Node; 3] {
    let a = start_new_primary(Node::new(names[0]).reconfigured(|settings| settings.synchronous = true)).await;
    let b = standby(names[1], &a).await;
    let c = standby(names[2], &a).await;
    [a, b, c]
}

/// Tries to set the synchronous standbys, with a deadline of one second.
async fn try_set_standbys(node: &Node, wanted: &SyncStandbys) -> Result<(), Error> {
    node.postgres.set_sync_standbys(wanted, Instant::now() + Duration::from_secs(1)).await
}

/// A commit that waits for standbys.
async fn waiting(node: &Node) -> Child {
    let commit = node.session("SELECT pg_logical_emit_message(true, 'test', 'x')");
    let until = soon();
    while node.query("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'") == "0" {
        assert!(Instant::now() < until, "the commit does not wait for a standby");
        sleep(Duration::from_millis(10)).await;
    }
    commit
}

#[test]
fn commits_block_after_start_and_then_wait_for_the_required_standbys() {
    if as_postgres("sync_mode::commits_block_after_start_and_then_wait_for_the_required_standbys") {
        runtime().block_on(async {
            let [a, b, c] = three_nodes(["aa", "ab", "ac"]).await;
            assert_eq!(a.postgres.probe(soon()).await.unwrap().acks, Some(SyncStandbys::block_all()));
            let mut first = waiting(&a).await;
            let one = standbys(1, &["ab", "ac"]);
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            assert!(first.wait().unwrap().success());
            assert_eq!(a.postgres.probe(soon()).await.unwrap().acks, Some(one));

            let receivers = [&b, &c].map(|node| process(node, "walreceiver"));
            kill_process(receivers[0], Signal::STOP).unwrap();
            a.query("SELECT pg_logical_emit_message(true, 'test', 'y')");
            a.postgres.set_sync_standbys(&standbys(2, &["ab", "ac"]), soon()).await.unwrap();
            let mut second = waiting(&a).await;
            kill_process(receivers[0], Signal::CONT).unwrap();
            assert!(second.wait().unwrap().success());

            receivers.iter().for_each(|pid| kill_process(*pid, Signal::STOP).unwrap());
            let mut third = waiting(&a).await;
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(third.wait().unwrap().success(), "the commit is released in asynchronous mode");
            receivers.iter().for_each(|pid| kill_process(*pid, Signal::CONT).unwrap());
            a.postgres.set_sync_standbys(&standbys(1, &["ac"]), soon()).await.unwrap();
            a.query("SELECT pg_logical_emit_message(true, 'test', 'z')");
        });
    }
}

#[test]
fn change_is_confirmed_only_after_every_walsender_has_reloaded() {
    if as_postgres("sync_mode::change_is_confirmed_only_after_every_walsender_has_reloaded") {
        runtime().block_on(async {
            let [a, _b, _c] = three_nodes(["ba", "bb", "bc"]).await;
            let sender = a.query("SELECT pid FROM pg_stat_replication WHERE application_name = 'bb'");
            let sender = Pid::from_raw(sender.parse().unwrap()).unwrap();
            let fails = async |wanted: SyncStandbys| {
                let done = try_set_standbys(&a, &wanted).await;
                assert!(matches!(done, Err(Error::TimedOut(_))), "{wanted:?}: {done:?}");
            };
            kill_process(sender, Signal::STOP).unwrap();
            fails(standbys(1, &["bb", "bc"])).await;
            kill_process(sender, Signal::CONT).unwrap();
            a.postgres.set_sync_standbys(&standbys(1, &["bb", "bc"]), soon()).await.unwrap();
            kill_process(sender, Signal::STOP).unwrap();
            fails(standbys(1, &["bc"])).await;
            fails(standbys(2, &["bb", "bc"])).await;
            kill_process(sender, Signal::CONT).unwrap();
            a.postgres.set_sync_standbys(&standbys(2, &["bb", "bc"]), soon()).await.unwrap();
        });
    }
}

#[test]
fn interrupted_attempt_does_not_confirm_the_next_one() {
    if as_postgres("sync_mode::interrupted_attempt_does_not_confirm_the_next_one") {
        runtime().block_on(async {
            let [a, _b, _c] = three_nodes(["ca", "cb", "cc"]).await;
            let one = standbys(1, &["cb", "cc"]);
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            // The checkpointer tells the backends whether commits wait at all.
            let checkpointer = process(&a, "checkpointer");
            kill_process(checkpointer, Signal::STOP).unwrap();
            for _ in 0..2 {
                let done = try_set_standbys(&a, &one).await;
                assert!(matches!(done, Err(Error::TimedOut(_) | Error::Sql { .. })), "{done:?}");
            }
            kill_process(checkpointer, Signal::CONT).unwrap();
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
        });
    }
}

#[test]
fn change_fails_when_the_new_synchronous_standby_disconnects() {
    if as_postgres("sync_mode::change_fails_when_the_new_synchronous_standby_disconnects") {
        runtime().block_on(async {
            let [a, b, _c] = three_nodes(["ga", "gb", "gc"]).await;
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            let checkpointer = process(&a, "checkpointer");
            kill_process(checkpointer, Signal::STOP).unwrap();
            let one = standbys(1, &["gb"]);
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
fn alter_system_override_of_the_standby_names_is_removed() {
    if as_postgres("sync_mode::alter_system_override_of_the_standby_names_is_removed") {
        runtime().block_on(async {
            let [a, _b, _c] = three_nodes(["da", "db", "dc"]).await;
            let one = standbys(1, &["db"]);
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            a.query("ALTER SYSTEM SET synchronous_standby_names = '*'");
            a.query("SELECT pg_reload_conf()");
            while a.postgres.probe(soon()).await.unwrap().acks.is_some() {
                sleep(Duration::from_millis(20)).await;
            }
            a.postgres.set_sync_standbys(&one, soon()).await.unwrap();
            assert_eq!(a.postgres.probe(soon()).await.unwrap().acks, Some(one));
        });
    }
}

#[test]
fn running_server_adopts_the_mode_of_a_new_agent() {
    if as_postgres("sync_mode::running_server_adopts_the_mode_of_a_new_agent") {
        runtime().block_on(async {
            let [a, b, _c] = three_nodes(["ea", "eb", "ec"]).await;
            a.postgres.set_sync_standbys(&standbys(1, &["eb"]), soon()).await.unwrap();
            let waits = |node: &Node| requires_sync_standbys(&node.root.join("data"));
            assert_eq!([waits(&a), waits(&b)], [true, false]);
            let output = || std::fs::read_to_string(a.root.join("data/primacy.acks.conf")).unwrap();
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(!waits(&a) && output().starts_with("synchronous_standby_names = ''\n"), "{}", output());
            let ending = a.with_settings(|settings| settings.ends_synchronous = true);
            ending.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(output().starts_with('#'), "the user's own setting applies: {}", output());
            let asynchronous = a.with_settings(|settings| settings.synchronous = false);
            asynchronous.adopt_sync_mode(soon()).await.unwrap();
            a.query("SELECT pg_logical_emit_message(true, 'test', 'x')");
            let synchronous = b.with_settings(|settings| settings.synchronous = true);
            synchronous.adopt_sync_mode(soon()).await.unwrap();
            let until = soon();
            while synchronous.probe(soon()).await.unwrap().acks != Some(SyncStandbys::block_all()) {
                assert!(Instant::now() < until, "a promotion would acknowledge commits without a standby");
                sleep(Duration::from_millis(20)).await;
            }
        });
    }
}

#[test]
fn lists_roles_and_databases_with_asynchronous_commit() {
    if as_postgres("sync_mode::lists_roles_and_databases_with_asynchronous_commit") {
        runtime().block_on(async {
            let a =
                start_new_primary(Node::new("fa").reconfigured(|settings| settings.synchronous = true)).await;
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert!(a.postgres.async_commit_overrides(soon()).await.unwrap().is_empty());
            for statement in [
                "CREATE ROLE bob",
                "ALTER ROLE bob SET synchronous_commit = remote_apply",
                "ALTER ROLE bob IN DATABASE postgres SET synchronous_commit = 'local'",
                "ALTER DATABASE postgres SET synchronous_commit = 'off'",
                "ALTER SYSTEM SET synchronous_commit = remote_write",
            ] {
                a.query(statement);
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
fn without_the_commit_library_a_cancelled_wait_succeeds() {
    if as_postgres("sync_mode::without_the_commit_library_a_cancelled_wait_succeeds") {
        runtime().block_on(async {
            let a = Node::new("ha").reconfigured(|settings| {
                settings.synchronous = true;
                settings.commit_library = false;
            });
            let a = start_new_primary(a).await;
            a.query("SET synchronous_commit = off; CREATE TABLE rows ()");
            let waits = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
            let mut client = a.psql("INSERT INTO rows DEFAULT VALUES");
            let client = client.stderr(Stdio::piped()).spawn().unwrap();
            let until = soon();
            while a.query(waits).is_empty() {
                assert!(Instant::now() < until, "the commit does not wait for a standby");
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(a.query("SELECT count(*) FROM rows"), "0", "the waiting commit is not visible yet");
            a.query(&format!("SELECT pg_cancel_backend(pid) FROM ({waits}) AS waits"));
            let done = client.wait_with_output().unwrap();
            let output = String::from_utf8(done.stderr).unwrap();
            assert!(done.status.success() && output.contains("canceling wait"), "{output}");
            assert_eq!(a.query("SELECT count(*) FROM rows"), "1");
        });
    }
}

/// An automatic restart would admit clients at once, and show them commits that no standby has confirmed.
#[test]
fn synchronous_primary_does_not_restart_itself_after_a_crash() {
    if as_postgres("sync_mode::synchronous_primary_does_not_restart_itself_after_a_crash") {
        runtime().block_on(async {
            let a =
                start_new_primary(Node::new("ia").reconfigured(|settings| settings.synchronous = true)).await;
            a.query("ALTER SYSTEM SET restart_after_crash = on");
            a.postgres.set_sync_standbys(&standbys(1, &["ib"]), soon()).await.unwrap();
            kill_process(process(&a, "walwriter"), Signal::KILL).unwrap();
            let until = soon();
            while a.postgres.postmaster_pid().is_some() {
                assert!(Instant::now() < until, "the process is still running");
                sleep(Duration::from_millis(20)).await;
            }
        });
    }
}

#[test]
fn fixed_standbys_show_as_sync_and_a_stale_priority_confirms_nothing() {
    if as_postgres("sync_mode::fixed_standbys_show_as_sync_and_a_stale_priority_confirms_nothing") {
        runtime().block_on(async {
            let [a, _b, _c] = three_nodes(["sa", "s-b", "sc"]).await;
            let a = a.reconfigured(|settings| settings.chosen = true);
            let states =
                "SELECT string_agg(sync_state, ' ' ORDER BY application_name) FROM pg_stat_replication";
            // The first standby already has its final priority, and the second already has its intermediate
            // one.
            for name in ["s-b", "sc"] {
                a.postgres.set_sync_standbys(&standbys(2, &["s-b", "sc"]), soon()).await.unwrap();
                assert_eq!(a.query("SHOW synchronous_standby_names"), r#"2 ("s-b",sc)"#);
                let sender = a
                    .query(&format!("SELECT pid FROM pg_stat_replication WHERE application_name = '{name}'"));
                let sender = Pid::from_raw(sender.parse().unwrap()).unwrap();
                kill_process(sender, Signal::STOP).unwrap();
                let tries = [
                    try_set_standbys(&a, &standbys(1, &[name])).await,
                    try_set_standbys(&a, &standbys(1, &[name])).await,
                ];
                kill_process(sender, Signal::CONT).unwrap();
                assert!(tries.iter().all(Result::is_err), "{name}: {tries:?}");
            }
            a.postgres.set_sync_standbys(&standbys(1, &["sc"]), soon()).await.unwrap();
            assert_eq!(
                (a.query("SHOW synchronous_standby_names"), a.query(states)),
                ("sc".into(), "async sync".into())
            );
        });
    }
}

#[test]
fn standby_creates_its_slot_only_if_streaming_does_not_start() {
    if as_postgres("sync_mode::standby_creates_its_slot_only_if_streaming_does_not_start") {
        runtime().block_on(async {
            let synchronous = |node: Node| node.reconfigured(|settings| settings.synchronous = true);
            let a = Node::with("sa", &[], &[("log_replication_commands", "on")]);
            let a = start_new_primary(synchronous(a)).await;
            let history = TimelineHistory::new();
            let b = standby("sb", &a).await;
            let c = join_as_standby(synchronous(Node::new("sc")), &a, &history).await;
            let attempts = || {
                let log = std::fs::read_to_string(a.postgres.log_path()).unwrap();
                log.matches(r#"command: CREATE_REPLICATION_SLOT "sc""#).count()
            };
            a.query("CHECKPOINT");
            c.wait_for_wal(a.position().await).await;
            let before = attempts();
            c.postgres.follow(&a.upstream(), &history, soon()).await.unwrap();
            assert_eq!(attempts(), before, "the standby already streams through its slot");

            // The WAL receiver of the previous source must not count.
            c.postgres.follow(&b.upstream(), &history, soon()).await.unwrap();
            assert_eq!(b.query("SELECT slot_name FROM pg_replication_slots"), "sc");
            b.wait_for_standbys(&["sc"]).await;
        });
    }
}

#[test]
fn wal_is_switched_only_if_that_shortens_a_promotion() {
    if as_postgres("sync_mode::wal_is_switched_only_if_that_shortens_a_promotion") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("wa", &[], &[("wal_keep_size", "0")])).await;
            let switch = async || a.postgres.switch_wal_for_promotion(soon()).await.unwrap();
            let write = |megabytes: u32| {
                a.query(&format!(
                    "SELECT pg_logical_emit_message(true, 'test', repeat('x', {megabytes} << 20))"
                ))
            };
            let b = standby("wb", &a).await;
            a.wait_for_standbys(&["wb"]).await;
            write(3);
            assert!(!switch().await, "the next segment does not exist");

            // The checkpoint recycles the old segments.
            a.query("CHECKPOINT");
            assert!(switch().await);
            let position = a.position().await;
            assert!(position.lsn % (16 << 20) < 1 << 20, "{position:?}");
            b.wait_for_wal(position).await;
            assert!(!switch().await, "the segment is nearly empty");
        });
    }
}
