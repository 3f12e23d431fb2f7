//! The agent's defaults and the user's settings.

use crate::common::{as_postgres, primary, runtime, soon, standby};
use primacy_postgres::TimelineHistory;
use std::fs;

#[test]
fn only_replication_requirements_override_the_base_configuration() {
    if as_postgres("defaults::only_replication_requirements_override_the_base_configuration") {
        runtime().block_on(async {
            let a = primary("a").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            let data = a.root.join("data");
            fs::create_dir(data.join("conf.d")).unwrap();
            fs::write(data.join("postgresql.base.conf"), "include_dir 'conf.d'\n").unwrap();
            let own =
                "wal_level = minimal\nmax_wal_senders = 0\nwal_keep_size = 0\nwal_receiver_timeout = 90s\n";
            fs::write(data.join("conf.d/own.conf"), own).unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            let b = standby("b", &a).await;
            for (name, value) in
                [("wal_keep_size", "0"), ("wal_receiver_timeout", "90s"), ("wal_sender_timeout", "1min")]
            {
                assert_eq!([&a, &b].map(|node| node.query(&format!("SHOW {name}"))), [value; 2], "{name}");
            }
            assert!(b.query("SHOW primary_conninfo").contains("wal_sender_timeout=5s"));
            b.query("ALTER SYSTEM SET wal_sender_timeout = '2min'");
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            let written = b.query("SELECT setting FROM pg_file_settings WHERE name = 'primary_conninfo'");
            assert!(written.contains("host=") && !written.contains("wal_sender_timeout"), "{written}");
        });
    }
}

#[test]
fn a_change_that_a_standby_without_sql_received_is_in_force_after_promotion() {
    if as_postgres("defaults::a_change_that_a_standby_without_sql_received_is_in_force_after_promotion") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = standby("b", &a).await;
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            let b = b.reconfigured(|settings| {
                drop(settings.desired.parameters.insert("hot_standby".into(), "off".into()))
            });
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            let mut config = b.postgres.desired_config();
            config.parameters.insert("work_mem".into(), "7MB".into());
            config.pg_hba.push("local all bob reject".into());
            assert!(!b.postgres.reconfigure(config, soon()).await.unwrap());
            let mut promote =
                std::process::Command::new(b.postgres.current_settings().bin_dir.join("pg_ctl"));
            assert!(promote.args(["promote", "-sD"]).arg(b.root.join("data")).status().unwrap().success());
            assert_eq!(b.query("SHOW work_mem"), "7MB");
            while b.postgres.is_deferred() {
                b.postgres.apply_primary_config(soon()).await.unwrap();
            }
            assert_eq!(
                b.query("SELECT user_name FROM pg_hba_file_rules WHERE auth_method = 'reject'"),
                "{bob}"
            );
            assert_eq!(b.query("SHOW wal_receiver_timeout"), "1min");
        });
    }
}
