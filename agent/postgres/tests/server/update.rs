//! Replacing the settings of a running instance.

use crate::common::{Node, as_postgres, primary, runtime, soon, standby};
use primacy_postgres::{Feature, Instant, Settings, SyncStandbys, TimelineHistory};
use std::time::Duration;

fn edited(node: &Node, edit: impl FnOnce(&mut Settings)) -> Settings {
    let mut settings = Settings::clone(&node.postgres.current_settings());
    edit(&mut settings);
    settings
}

async fn wait_for(node: &Node, condition: &str) {
    let deadline = soon();
    while node.query(&format!("SELECT {condition}")) != "t" {
        assert!(Instant::now() < deadline, "timed out waiting for {condition}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn new_credentials_reach_a_running_cluster_through_a_cloned_handle() {
    if as_postgres("update::new_credentials_reach_a_running_cluster_through_a_cloned_handle") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = standby("b", &a).await;
            let rotate = |settings: &mut Settings| {
                settings.replication.password = Some("rotated".into());
                settings.replication.connection = vec![("sslmode", "disable".into())];
                settings.restore_command = Some("false from-update".into());
                settings.rewind.name = "renamed".into();
                settings.rewind.password = Some("of the renamed role".into());
                settings.port = 1;
            };
            let secret = "(SELECT rolpassword FROM pg_authid WHERE rolname = 'replicator')";
            let before = a.query(&format!("SELECT {secret}"));
            let rewind = a.postgres.current_settings().rewind.clone();
            a.postgres.clone().update_settings(&edited(&a, rotate)).await.unwrap();
            let current = a.postgres.current_settings();
            assert_eq!((current.port, &current.rewind), (a.port, &rewind), "these need a restart");
            wait_for(&a, &format!("{secret} <> '{before}'")).await;
            assert!(!b.postgres.reserve_slot(&a.upstream(), soon()).await, "the old password is rejected");

            // The WAL receiver reconnects with the new password file, without any further call.
            b.postgres.clone().update_settings(&edited(&b, rotate)).await.unwrap();
            let sender = a.query("SELECT pid FROM pg_stat_replication");
            a.query(&format!("SELECT pg_terminate_backend({sender})"));
            wait_for(&a, &format!("EXISTS (SELECT FROM pg_stat_replication WHERE pid <> {sender})")).await;

            assert!(b.query("SHOW primary_conninfo").contains("wal_sender_timeout"));
            let mut desired = b.postgres.desired_config();
            desired.parameters.insert("wal_sender_timeout".into(), "2min".into());
            if b.postgres.current_settings().has(Feature::ArchiveLibrary) {
                desired.parameters.insert("archive_library".into(), "basic_archive".into());
            }
            while !b.postgres.reconfigure(desired.clone(), soon()).await.unwrap() {}
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            wait_for(&b, "current_setting('primary_conninfo') NOT LIKE '%wal_sender_timeout%'").await;
            wait_for(&b, "current_setting('primary_conninfo') LIKE '%sslmode=''disable''%'").await;
            wait_for(&b, "current_setting('restore_command') LIKE '%from-update%'").await;

            let require_tls = edited(&a, |settings| settings.replication.connection[0].1 = "require".into());
            a.postgres.clone().update_settings(&require_tls).await.unwrap();
            assert_eq!(
                a.query("SELECT type FROM pg_hba_file_rules WHERE user_name = '{replicator}'"),
                "hostssl"
            );
        });
    }
}

#[test]
fn synchronous_mode_is_switched_on_and_off_without_a_restart() {
    if as_postgres("update::synchronous_mode_is_switched_on_and_off_without_a_restart") {
        runtime().block_on(async {
            let a = primary("a").await;
            let _b = standby("b", &a).await;
            let on = edited(&a, |settings| settings.synchronous = true);
            a.postgres.update_settings(&on).await.unwrap();
            assert!(!a.postgres.current_settings().synchronous, "only switch_sync_mode changes the mode");

            a.postgres.clone().switch_sync_mode(&on, soon()).await.unwrap();
            let standbys = SyncStandbys { members: ["b".to_owned()].into(), needed: 1 };
            a.postgres.set_sync_standbys(&standbys, soon()).await.unwrap();
            assert_eq!(a.query("SHOW synchronous_standby_names"), "ANY 1 (b)");

            let off = edited(&a, |settings| settings.ends_synchronous = true);
            a.postgres.clone().switch_sync_mode(&off, soon()).await.unwrap();
            assert_eq!(a.query("SHOW synchronous_standby_names"), "ANY 1 (b)", "commits wait until released");
            a.postgres.set_sync_standbys(&SyncStandbys::default(), soon()).await.unwrap();
            assert_eq!(a.query("SHOW synchronous_standby_names"), "");
        });
    }
}
