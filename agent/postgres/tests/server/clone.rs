//! Clones that take long, and clones with a separate WAL directory.

use crate::common::{Node, as_postgres, join_as_standby, process, runtime, soon, start_new_primary};
use crate::rewind::{switch_segments, until, without_spare_wal};
use primacy_postgres::{QuarantineInfo, TimelineHistory};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::Duration;

async fn clone(node: &Node, source: &Node) {
    node.postgres.clone_from(&source.upstream(), &json!({"copy": 2}), soon()).await.unwrap();
}

async fn suspend(pid: Pid, seconds: u64) {
    kill_process(pid, Signal::STOP).unwrap();
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    kill_process(pid, Signal::CONT).unwrap();
}

#[test]
fn a_clone_holds_a_slot_until_it_streams() {
    if as_postgres("clone::a_clone_holds_a_slot_until_it_streams") {
        runtime().block_on(async {
            let a = start_new_primary(without_spare_wal("a")).await;
            let b = without_spare_wal("b");
            clone(&b, &a).await;
            let next = a.segment(a.position().await.lsn);
            switch_segments(&a, 12);
            a.query("CHECKPOINT");
            assert!(next.exists());
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            b.wait_for_wal(a.position().await).await;
            assert!(b.query("SHOW primary_conninfo").contains("dbname='postgres'"));
        });
    }
}

#[test]
fn a_clone_needs_no_free_slot() {
    if as_postgres("clone::a_clone_needs_no_free_slot") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("a", &[], &[("max_replication_slots", "1")])).await;
            a.query("SELECT pg_create_physical_replication_slot('mine')");
            join_as_standby(Node::new("b"), &a, &TimelineHistory::new()).await;
            assert_eq!(a.query("SELECT slot_name FROM pg_replication_slots"), "mine");
        });
    }
}

#[test]
fn a_clone_waits_for_a_long_checkpoint() {
    if as_postgres("clone::a_clone_waits_for_a_long_checkpoint") {
        runtime().block_on(async {
            let a = start_new_primary(without_spare_wal("a")).await;
            let b = without_spare_wal("b").reconfigured(|settings| settings.stall = Duration::from_secs(4));
            tokio::join!(suspend(process(&a, "checkpointer"), 9), clone(&b, &a));
            assert!(b.inspected().await.signal);
        });
    }
}

/// The child of `pg_basebackup`, once it writes WAL.
fn wal_streamer(node: &Node) -> Option<Pid> {
    fs::read_dir("/proc").unwrap().flatten().find_map(|process| {
        let files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        let mut paths = files.filter_map(|file| fs::read_link(file.path()).ok());
        paths.find(|path| path.starts_with(&node.root) && path.to_string_lossy().contains("/pg_wal/0"))?;
        Pid::from_raw(process.file_name().to_str()?.parse().ok()?)
    })
}

#[test]
fn a_clone_survives_a_suspended_wal_streamer() {
    if as_postgres("clone::a_clone_survives_a_suspended_wal_streamer") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("a", &[], &[("wal_sender_timeout", "2s")])).await;
            let b =
                Node::new("b").reconfigured(|settings| settings.basebackup = vec!["--max-rate=4M".into()]);
            tokio::join!(clone(&b, &a), async {
                until("WAL is streamed", || wal_streamer(&b).is_some()).await;
                suspend(wal_streamer(&b).unwrap(), 4).await;
            });
            assert!(b.inspected().await.signal);
        });
    }
}

#[test]
fn an_adopted_wal_directory_is_kept_across_re_clones() {
    if as_postgres("clone::an_adopted_wal_directory_is_kept_across_re_clones") {
        runtime().block_on(async {
            let a = start_new_primary(without_spare_wal("a")).await;
            let b = without_spare_wal("b");
            clone(&b, &a).await;
            let link = b.root.join("data/pg_wal");
            let volume = b.root.join("volume");
            let wal = b.root.join("volume/wal");
            fs::create_dir(&volume).unwrap();
            fs::rename(&link, &wal).unwrap();
            symlink(&wal, &link).unwrap();
            // With mode 0o500 its parent is read-only, so the WAL directory cannot be renamed.
            for mode in [0o500, 0o700] {
                fs::set_permissions(&volume, Permissions::from_mode(mode)).unwrap();
                let segment = b.segments().remove(0);
                let content = fs::read(&segment).unwrap();
                let aside = b.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
                clone(&b, &a).await;
                assert_eq!(fs::read_link(&link).unwrap(), wal);
                assert!(
                    fs::read(aside.join("pg_wal").join(segment.file_name().unwrap())).unwrap() == content
                );
            }
        });
    }
}

#[test]
fn a_configured_wal_directory_is_used_and_never_overwritten() {
    if as_postgres("clone::a_configured_wal_directory_is_used_and_never_overwritten") {
        runtime().block_on(async {
            let [a, b] = ["a", "b"].map(without_spare_wal).map(|node| {
                let option = format!("--waldir={}/wal", node.root.display());
                node.reconfigured(|settings| settings.basebackup = vec![option])
            });
            let a = start_new_primary(a).await;
            assert_eq!(fs::read_link(a.root.join("data/pg_wal")).unwrap(), a.root.join("wal"));
            fs::create_dir_all(b.root.join("wal/precious")).unwrap();
            let error = b.postgres.clone_from(&a.upstream(), &json!({}), soon()).await.unwrap_err();
            assert!(error.to_string().contains("/wal is not empty: move"), "{error}");
            fs::rename(b.root.join("wal/precious"), b.root.join("wal/lost+found")).unwrap();
            clone(&b, &a).await;
            assert_eq!(fs::read_link(b.root.join("data/pg_wal")).unwrap(), b.root.join("wal/pg_wal"));
        });
    }
}
