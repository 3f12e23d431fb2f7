//! Unix socket directories, and authentication on them.

use crate::common::{Node, as_postgres, runtime, soon, start_new_primary};
use primacy_postgres::{Runner, runs_as};
use std::fs;
use std::process::Command;

#[test]
fn configured_sockets_exist_and_use_no_trust_authentication() {
    if as_postgres("sockets::configured_sockets_exist_and_use_no_trust_authentication") {
        runtime().block_on(async {
            let user = String::from_utf8(Command::new("id").arg("-un").output().unwrap().stdout).unwrap();
            assert!(runs_as(user.trim()) && !runs_as("root"));
            let a = Node::with("a", &[], &[("unix_socket_directories", "/nowhere, .., ., /, ../taken")]);
            let others = a.root.join(format!("taken/.s.PGSQL.{}.lock", a.port));
            fs::create_dir(a.root.join("taken")).and_then(|()| fs::write(&others, "1\n/other\n")).unwrap();
            let a = start_new_primary(a.reconfigured(|settings| {
                settings.superuser.name = user.trim().into();
                settings.peer = true;
            }))
            .await;
            let socket = a.root.join(format!(".s.PGSQL.{}", a.port));
            let trusts = || {
                fs::read_to_string(a.root.join("data/pg_hba.conf"))
                    .unwrap()
                    .lines()
                    .any(|line| !line.starts_with('#') && line.contains("trust"))
            };
            assert!(socket.exists() && !trusts());
            assert_eq!(fs::read_to_string(others).unwrap(), "1\n/other\n");

            // Simulate a reboot: the process ID in the lock file belongs to an unrelated process.
            a.runner.kill_all().await.unwrap();
            let mut unrelated = Command::new("sleep").arg("60").spawn().unwrap();
            let lock = format!("{}\n{}\n", unrelated.id(), a.root.join("data").display());
            fs::write(format!("{}.lock", socket.display()), lock).unwrap();
            let started = a.postgres.start_primary(&a.runner, soon()).await;
            unrelated.kill().and_then(|()| unrelated.wait()).unwrap();
            started.unwrap();

            let other = a.with_settings(|settings| settings.peer = false);
            other.adopt_sync_mode(soon()).await.unwrap();
            assert!(!trusts(), "the socket is still there");
            other.stop(&a.runner, soon()).await.unwrap();
            other.start_primary(&a.runner, soon()).await.unwrap();
            assert!(!socket.exists() && trusts());
        });
    }
}
