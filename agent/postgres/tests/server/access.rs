//! Roles and `pg_hba.conf`.

use crate::common::{Node, as_postgres, primary, runtime, soon, start_new_primary};
use primacy_postgres::{DesiredConfig, Error, Feature, Postgres};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// The roles that the user's `local` lines name.
const LOCAL: &str =
    "SELECT user_name[1] FROM pg_hba_file_rules WHERE type = 'local' AND user_name <> '{postgres}'";
const ADDRESSES: &str = "SELECT DISTINCT address FROM pg_hba_file_rules WHERE auth_method <> 'reject' AND type = 'host' ORDER BY 1";

fn lines(node: &Node, lines: &[&str]) -> DesiredConfig {
    DesiredConfig {
        pg_hba: lines.iter().map(ToString::to_string).collect(),
        ..node.postgres.desired_config()
    }
}

#[test]
fn an_edited_file_is_kept_until_lines_are_configured() {
    if as_postgres("access::an_edited_file_is_kept_until_lines_are_configured") {
        runtime().block_on(async {
            let a = primary("a").await;
            let path = a.root.join("data/pg_hba.conf");
            let own = b"# caf\xe9\r\nlocal all ann peer";
            fs::write(&path, own).unwrap();
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            a.postgres.reconfigure(lines(&a, &["local al"]), soon()).await.unwrap_err();
            assert!(fs::read(&path).unwrap().windows(own.len()).any(|part| part == own));
            assert_eq!(a.query(LOCAL), "ann");
            if a.postgres.current_settings().has(Feature::HbaIncludes) {
                fs::write(a.root.join("data/more.conf"), "local al\n").unwrap();
                let why =
                    a.postgres.reconfigure(lines(&a, &["include more.conf"]), soon()).await.unwrap_err();
                assert!(why.to_string().contains("line 1 of /"), "{why}");
            }
            let bob = lines(&a, &["local all bob peer"]);
            let none = lines(&a, &[]);
            let for_primary = DesiredConfig { primary: Some(bob.clone().into()), ..none.clone() };
            for (config, roles) in [(for_primary, "bob"), (none.clone(), "ann"), (bob, "bob"), (none, "")] {
                while !a.postgres.reconfigure(config.clone(), soon()).await.unwrap() {}
                assert_eq!(a.query(LOCAL), roles);
            }
        });
    }
}

#[test]
fn generated_lines_name_only_members_also_while_clients_are_rejected() {
    if as_postgres("access::generated_lines_name_only_members_also_while_clients_are_rejected") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("a").reconfigured(|settings| {
                settings.synchronous = true;
                settings.desired.pg_hba = vec!["local all ann peer".into()];
            }))
            .await;
            for address in ["127.0.0.2", "::1"] {
                a.postgres.set_member_addresses([address.parse().unwrap()].into());
                assert!(a.postgres.refresh_hba().await.unwrap());
                assert_eq!((a.query(ADDRESSES), a.query(LOCAL)), (address.into(), "all\nann".into()));
            }
        });
    }
}

#[test]
fn an_unmarked_file_keeps_its_bootstrap_lines_and_loses_its_open_ones() {
    const UNMARKED: &str = "# Written by primacy at start and reload.\nlocal all \"postgres\" trust\n\
        local replication \"postgres\" trust\nlocal all ann peer\nhost replication \"replicator\" all scram-sha-256\n\
        host postgres \"rewinder\" all scram-sha-256\n";
    if as_postgres("access::an_unmarked_file_keeps_its_bootstrap_lines_and_loses_its_open_ones") {
        runtime().block_on(async {
            let a = primary("a").await;
            for dynamic in [&[][..], &["local all bob peer"]] {
                fs::write(a.root.join("data/pg_hba.conf"), UNMARKED).unwrap();
                let mut settings = a.postgres.current_settings().as_ref().clone();
                settings.desired = lines(&a, dynamic);
                settings.bootstrap_hba = vec!["local all ann peer".into()];
                let upgraded = Postgres::new(settings);
                upgraded.refresh_hba().await.unwrap();
                for (dynamic, role) in [(dynamic, "ann"), (&["local all eve peer"], "eve")] {
                    while !upgraded.reconfigure(lines(&a, dynamic), soon()).await.unwrap() {}
                    assert_eq!((a.query(LOCAL), a.query(ADDRESSES)), (role.into(), "samehost".into()));
                }
            }
        });
    }
}

#[test]
fn roles_are_written_once_despite_odd_names_triggers_and_locks() {
    const VERSIONS: &str = "SELECT xmin::text FROM pg_authid UNION SELECT xmin::text FROM pg_proc ORDER BY 1";
    if as_postgres("access::roles_are_written_once_despite_odd_names_triggers_and_locks") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("a", &[], &[("max_prepared_transactions", "1")])).await;
            a.query(
                "CREATE FUNCTION deny() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END'; \
                   CREATE EVENT TRIGGER deny ON ddl_command_start EXECUTE FUNCTION deny()",
            );
            let next = a.with_settings(|settings| {
                settings.rewind.name = "a$do$'\"\\".into();
                settings.rewind.password = Some("soft\u{ad}hyphen".into());
            });
            next.prepare_roles(soon()).await.unwrap();
            let before = a.query(VERSIONS);
            next.prepare_roles(soon()).await.unwrap();
            assert_eq!(a.query(VERSIONS), before);

            a.query("ALTER ROLE replicator NOLOGIN");
            a.query("BEGIN; LOCK pg_authid IN EXCLUSIVE MODE; PREPARE TRANSACTION 'lock'");
            next.ensure_roles(Duration::ZERO);
            tokio::time::sleep(Duration::from_secs(2)).await;
            let can_log_in =
                || a.query("SELECT rolcanlogin FROM pg_roles WHERE rolname = 'replicator'") == "t";
            assert!(!can_log_in());
            a.query("ROLLBACK PREPARED 'lock'");
            let deadline = soon();
            while !can_log_in() {
                assert!(deadline.elapsed().is_zero(), "the role is not repaired");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
    }
}

/// Writes a file as a configuration management tool does, reloads the server, and lets the agent react.
async fn deploy(postgres: &Postgres, path: &Path, text: &str) -> Result<Option<String>, Error> {
    fs::write(path.with_extension("new"), text).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
    while !postgres.reconfigure(postgres.desired_config(), soon()).await? {}
    postgres.follow_hba(soon()).await
}

#[test]
fn a_source_applies_after_a_reload_and_is_never_written() {
    if as_postgres("access::a_source_applies_after_a_reload_and_is_never_written") {
        runtime().block_on(async {
            let a = Node::new("a");
            let dir = a.root.join("etc x");
            let source = a.root.join("etc x/rules.conf");
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("admins"), "ann\n").unwrap();
            fs::write(&source, "local all @admins peer\n").unwrap();
            let a = start_new_primary(a.reconfigured(|settings| {
                settings.desired.pg_hba.clear();
                settings.desired.parameters.insert("hba_file".into(), source.display().to_string());
            }))
            .await;
            assert_eq!(a.query(LOCAL), "ann");

            // File times come from a coarse clock.
            tokio::time::sleep(Duration::from_millis(50)).await;
            fs::write(&source, "local all eve peer\n").unwrap();
            assert_eq!(a.postgres.follow_hba(soon()).await.unwrap(), None);
            assert_eq!(a.query(LOCAL), "ann", "the server was not reloaded");
            deploy(&a.postgres, &source, "local all bob peer\n").await.unwrap();
            assert_eq!(a.query(LOCAL), "bob");

            let invalid = "# comment\nlocal all eve maybe\n";
            let why = deploy(&a.postgres, &source, invalid).await.unwrap_err().to_string();
            assert!(why.contains("rules.conf: pg_hba: line 2"), "{why}");
            assert_eq!([a.query(LOCAL), fs::read_to_string(&source).unwrap()], ["bob", invalid]);
        });
    }
}

#[test]
fn a_stale_file_in_config_dir_does_not_replace_edited_lines() {
    if as_postgres("access::a_stale_file_in_config_dir_does_not_replace_edited_lines") {
        runtime().block_on(async {
            let a = primary("a").await;
            let own = a.root.join("data/pg_hba.conf");
            let source = a.root.join("pg_hba.conf");
            fs::write(&source, "local all eve peer\n").unwrap();
            let mut settings = a.postgres.current_settings().as_ref().clone();
            settings.desired.pg_hba.clear();
            let earlier = Postgres::new(settings.clone());
            deploy(&earlier, &own, "local all ann peer\n").await.unwrap();

            settings.external_conf = Some(a.root.join("postgresql.conf"));
            let upgraded = Postgres::new(settings);
            let warning = upgraded.follow_hba(soon()).await.unwrap().unwrap();
            assert!(warning.contains("touch it and reload") && a.query(LOCAL) == "ann", "{warning}");
            // File times come from a coarse clock.
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(deploy(&upgraded, &source, "local all bob peer\n").await.unwrap(), None);
            assert_eq!(a.query(LOCAL), "bob");
        });
    }
}

#[test]
fn the_target_of_a_link_stays_the_source() {
    if as_postgres("access::the_target_of_a_link_stays_the_source") {
        runtime().block_on(async {
            let a =
                start_new_primary(Node::new("a").reconfigured(|settings| settings.desired.pg_hba.clear()))
                    .await;
            let own = a.root.join("data/pg_hba.conf");
            let target = a.root.join("rules.conf");
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            fs::write(&target, "local all ann peer\n").unwrap();
            fs::remove_file(&own).unwrap();
            std::os::unix::fs::symlink(&target, &own).unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert_eq!(a.query(LOCAL), "ann");
            deploy(&a.postgres, &target, "local all bob peer\n").await.unwrap();
            assert_eq!(a.query(LOCAL), "bob");
        });
    }
}

#[test]
fn files_that_appear_in_config_dir_apply_at_the_next_start() {
    if as_postgres("access::files_that_appear_in_config_dir_apply_at_the_next_start") {
        runtime().block_on(async {
            let mut a = primary("a").await;
            let mut settings = a.postgres.current_settings().as_ref().clone();
            settings.desired.pg_hba.clear();
            settings.external_conf = Some(a.root.join("postgresql.conf"));
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres = Postgres::new(settings);
            // `pg_createcluster` moves these files out of the data directory.
            for (name, text) in [
                ("postgresql.conf", "work_mem = 7MB\n"),
                ("pg_hba.conf", "local all ann peer\n"),
                ("pg_ident.conf", "admins root ann\n"),
            ] {
                fs::remove_file(a.root.join("data").join(name)).unwrap();
                fs::write(a.root.join(name), text).unwrap();
            }
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert_eq!(["SHOW work_mem", LOCAL].map(|sql| a.query(sql)), ["7MB", "ann"]);
            assert_eq!(Path::new(&a.query("SHOW ident_file")), a.root.join("pg_ident.conf"));
        });
    }
}
