//! Changing the configuration of a running server.

use crate::common::{Node, SECRET, as_postgres, primary, runtime, soon, standby, start_new_primary};
use primacy_postgres::{DesiredConfig, Error, Instant, LibraryState};
use serde_json::json;
use std::sync::Arc;

impl Node {
    async fn reconfigure_with(&self, parameters: &[(&str, &str)], pg_hba: &[&str]) -> Result<bool, Error> {
        let parameters = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let pg_hba = pg_hba.iter().map(ToString::to_string).collect();
        self.postgres
            .reconfigure(
                DesiredConfig { parameters: parameters.collect(), pg_hba, ..DesiredConfig::default() },
                soon(),
            )
            .await
    }
}

#[test]
fn new_configuration_applies_immediately_and_after_a_restart() {
    if as_postgres("reconfigure::new_configuration_applies_immediately_and_after_a_restart") {
        runtime().block_on(async {
            let a = primary("a").await;
            let few = ("shared_buffers", "16MB");
            // The first line never matches without TLS, but that is not an error.
            let pg_hba = ["hostssl all all all scram-sha-256", "local all bob reject"];
            assert!(a.reconfigure_with(&[few, ("work_mem", "7MB")], &pg_hba).await.unwrap());
            assert_eq!(a.query("SHOW work_mem"), "7MB");
            assert_eq!(
                a.query("SELECT user_name[1] FROM pg_hba_file_rules WHERE auth_method = 'reject'"),
                "bob"
            );
            assert!(a.postgres.pending_restart(LibraryState::Active, soon()).await.unwrap().is_null());

            a.reconfigure_with(&[few, ("work_mem", "8MB"), ("max_connections", "33")], &[]).await.unwrap();
            let pending = a.postgres.pending_restart(LibraryState::Active, soon()).await.unwrap();
            assert_eq!(pending, json!({"max_connections": {"old_value": "100", "new_value": "33"}}));
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            assert!(
                !a.reconfigure_with(&[few, ("work_mem", "9MB"), ("max_connections", "33")], &[])
                    .await
                    .unwrap()
            );
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert_eq!(
                (a.query("SHOW work_mem"), a.query("SHOW max_connections")),
                ("9MB".into(), "33".into())
            );
            assert!(a.postgres.pending_restart(LibraryState::Active, soon()).await.unwrap().is_null());
        });
    }
}

#[test]
fn rejected_configuration_changes_nothing() {
    if as_postgres("reconfigure::rejected_configuration_changes_nothing") {
        runtime().block_on(async {
            let a = primary("b").await;
            let b = standby("c", &a).await;
            for node in [&a, &b] {
                let refused = async |parameters: &[(&str, &str)], pg_hba: &[&str]| {
                    node.reconfigure_with(parameters, pg_hba).await.unwrap_err().to_string()
                };
                // A running server would survive a reload with the first two settings, but fail at its next
                // start.
                for (name, value) in [("max_connections", "many"), ("work_mem", "1 barrel")] {
                    let why = refused(&[(name, value)], &[]).await;
                    assert!(why.contains(name), "{why}");
                }
                let why =
                    refused(&[("work_mem", "9MB")], &["local all all trust", "local all all maybe"]).await;
                assert_eq!(why, "pg_hba: line 2: invalid authentication method \"maybe\"");
                let why =
                    refused(&[], &["host all all all ldap ldapserver=x ldapbindpasswd=my secret"]).await;
                assert!(why.starts_with("pg_hba: line 1: ") && !why.contains("secret"), "{why}");
                // This value is loaded, but makes every new session fail.
                refused(&[("session_preload_libraries", "nowhere")], &[]).await;
                let until = soon();
                while node.postgres.probe(soon()).await.is_err() {
                    assert!(Instant::now() < until);
                }
                assert_eq!(node.query("SHOW work_mem"), "4MB");
                assert_eq!(node.query("SELECT count(*) FROM pg_hba_file_rules WHERE error IS NOT NULL"), "0");
            }
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert_eq!(b.query("SHOW shared_buffers"), "16MB");
        });
    }
}

#[test]
fn failed_reconfigure_does_not_write_the_initial_configuration() {
    if as_postgres("reconfigure::failed_reconfigure_does_not_write_the_initial_configuration") {
        runtime().block_on(async {
            let a = primary("d").await;
            let read = |name: &str| std::fs::read_to_string(a.root.join("data").join(name)).unwrap();
            let before = ["postgresql.conf", "pg_hba.conf"].map(read);
            let wrong = |name: &str| DesiredConfig {
                parameters: [(name.to_owned(), "1".to_owned())].into(),
                ..DesiredConfig::default()
            };
            // A restarted agent has an invalid parameter in its configuration file.
            let again = a.with_settings(|settings| settings.desired = wrong("shared_buffers"));
            again.reconfigure(wrong("work_mem"), soon()).await.unwrap_err();
            // Without an identity file, the server does not belong to this agent.
            std::fs::remove_file(a.root.join("data/primacy.json")).unwrap();
            let why = a.reconfigure_with(&[], &[]).await.unwrap_err().to_string();
            assert!(why.contains("is not managed by this agent"), "{why}");
            assert_eq!(["postgresql.conf", "pg_hba.conf"].map(read), before);
        });
    }
}

#[test]
fn change_is_deferred_while_the_server_accepts_no_sessions() {
    if as_postgres("reconfigure::change_is_deferred_while_the_server_accepts_no_sessions") {
        runtime().block_on(async {
            let a = primary("e").await;
            let b = standby("f", &a).await;
            let closed = [("shared_buffers", "16MB"), ("hot_standby", "off")];
            assert!(b.reconfigure_with(&closed, &[]).await.unwrap());
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            let open = [("shared_buffers", "16MB"), ("hot_standby", "on")];
            assert!(!b.reconfigure_with(&open, &[]).await.unwrap(), "the server accepts no SQL");
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert!(b.reconfigure_with(&open, &[]).await.unwrap());
        });
    }
}

#[test]
fn pg_ident_follows_the_configuration() {
    if as_postgres("reconfigure::pg_ident_follows_the_configuration") {
        runtime().block_on(async {
            let a = primary("d").await;
            let wants = async |lines: &[&str]| {
                let pg_ident = lines.iter().map(ToString::to_string).collect();
                let config = DesiredConfig { pg_ident, ..a.postgres.current_settings().desired.clone() };
                a.postgres.reconfigure(config, soon()).await.map_err(|error| error.to_string())
            };
            let path = a.root.join("data/pg_ident.conf");
            let own = b"# \xe9\nnonsense\n";
            std::fs::write(&path, own).unwrap();
            assert_eq!(wants(&[]).await, Ok(true), "the user's own file");
            assert_eq!(std::fs::read(&path).unwrap(), own);
            std::fs::write(&path, "mine a b\n").unwrap();
            let mut for_primary = a.postgres.current_settings().desired.clone();
            let pg_ident = vec!["map x y".to_owned()];
            for_primary.primary = Some(Arc::new(DesiredConfig { pg_ident, ..for_primary.clone() }));
            a.postgres.reconfigure(for_primary, soon()).await.unwrap();
            assert!(std::fs::read_to_string(&path).unwrap().contains("map x y"));
            let wrong = DesiredConfig {
                pg_hba: vec!["local al".into()],
                ..a.postgres.current_settings().desired.clone()
            };
            a.postgres.reconfigure(wrong, soon()).await.unwrap_err();
            assert!(std::fs::read_to_string(&path).unwrap().contains("map x y"), "the file is unchanged");
            assert_eq!(wants(&[]).await, Ok(true));
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine a b\n", "the user's file is restored");
            std::fs::remove_file(&path).unwrap();
            assert_eq!(wants(&[]).await, Ok(true), "no file at all");

            if !a.postgres.current_settings().has(primacy_postgres::Feature::IdentFileMappings) {
                assert_eq!(wants(&["map x y"]).await, Ok(true));
                return assert!(std::fs::read_to_string(&path).unwrap().contains("map x y"));
            }
            let known = || a.query("SELECT map_name, sys_name, pg_username FROM pg_ident_file_mappings");
            assert_eq!(wants(&["map /^(.*)@x$ \\1"]).await, Ok(true));
            assert_eq!(known(), "map|/^(.*)@x$|\\1");
            let refused = wants(&["map alone"]).await.unwrap_err();
            assert!(refused.starts_with("pg_ident: line 1: missing entry"), "{refused}");
            assert_eq!(known(), "map|/^(.*)@x$|\\1");
            assert_eq!(wants(&[]).await, Ok(true));
            assert_eq!(known(), "", "the generated mappings are removed");
        });
    }
}

#[test]
fn primary_gets_the_primary_configuration() {
    if as_postgres("reconfigure::primary_gets_the_primary_configuration") {
        runtime().block_on(async {
            let a = primary("d").await;
            let b = standby("e", &primary("f").await).await;
            for node in [&a, &b] {
                let mut standby = node.postgres.current_settings().desired.clone();
                let mut primary = standby.clone();
                standby.parameters.insert("work_mem".into(), "3MB".into());
                primary.parameters.insert("work_mem".into(), "9MB".into());
                primary.pg_hba = vec!["local all bob reject".into()];
                node.postgres
                    .reconfigure(DesiredConfig { primary: Some(Arc::new(primary)), ..standby }, soon())
                    .await
                    .unwrap();
            }
            let good = b.postgres.current_settings().desired.clone();
            let now = b.query("SHOW work_mem");
            let wrong = DesiredConfig { pg_hba: vec!["local al".into()], ..good.clone() };
            let refused = b
                .postgres
                .reconfigure(DesiredConfig { primary: Some(Arc::new(wrong)), ..good }, soon())
                .await;
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("pg_hba: line 1") && b.query("SHOW work_mem") == now, "{why}");
            let asked = |node: &Node| {
                (
                    node.query("SHOW work_mem"),
                    node.query("SELECT count(*) FROM pg_hba_file_rules WHERE auth_method = 'reject'"),
                )
            };
            assert_eq!((asked(&a), asked(&b)), (("9MB".into(), "1".into()), ("3MB".into(), "0".into())));
            b.sealed_position(soon()).await;
            b.postgres.promote(2, soon()).await.unwrap();
            b.postgres.apply_primary_config(soon()).await.unwrap();
            assert_eq!(asked(&b), ("9MB".into(), "1".into()));

            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            assert_eq!(asked(&a), ("3MB".into(), "0".into()));
        });
    }
}

#[test]
fn new_password_replaces_the_old_one() {
    if as_postgres("reconfigure::new_password_replaces_the_old_one") {
        runtime().block_on(async {
            let a = primary("g").await;
            let gets_in = |password: &str| {
                let mut psql = a.psql("SELECT 1");
                let place = format!("host=127.0.0.1 port={} user=rewinder dbname=postgres", a.port);
                psql.arg(place).env("PGPASSWORD", password);
                psql.output().unwrap().status.success()
            };
            assert!(gets_in(SECRET) && !gets_in("another"));
            let next = a.with_settings(|settings| settings.rewind.password = Some("another".into()));
            next.prepare_roles(soon()).await.unwrap();
            assert!(gets_in("another") && !gets_in(SECRET));
        });
    }
}

#[test]
fn invalid_primary_configuration_prevents_neither_promotion_nor_restart() {
    if as_postgres("reconfigure::invalid_primary_configuration_prevents_neither_promotion_nor_restart") {
        runtime().block_on(async {
            let b = standby("h", &primary("i").await).await;
            let next = b.with_settings(|settings| {
                let pg_hba = vec!["local al".to_owned()];
                let wrong = DesiredConfig { pg_hba, ..settings.desired.clone() };
                settings.desired.primary = Some(Arc::new(wrong));
            });
            b.sealed_position(soon()).await;
            next.promote(2, soon()).await.unwrap();
            next.apply_primary_config(soon()).await.unwrap();
            // The agent retries its initial configuration.
            next.reconfigure(next.current_settings().desired.clone(), soon()).await.unwrap_err();
            next.stop(&b.runner, soon()).await.unwrap();
            next.start_primary(&b.runner, soon()).await.unwrap();
            assert_eq!(b.query("SELECT pg_is_in_recovery()"), "f");
        });
    }
}

#[test]
fn detects_configuration_changed_while_no_agent_ran() {
    if as_postgres("reconfigure::detects_configuration_changed_while_no_agent_ran") {
        runtime().block_on(async {
            let a = primary("a").await;
            assert!(!a.with_settings(|_| ()).has_stale_config().await);
            let changes: [fn(&mut DesiredConfig); 3] = [
                |config| drop(config.parameters.insert("work_mem".into(), "7MB".into())),
                |config| config.pg_hba.push("local all bob reject".into()),
                |config| config.pg_ident.push("staff bob postgres".into()),
            ];
            for change in changes {
                assert!(a.with_settings(|settings| change(&mut settings.desired)).has_stale_config().await);
            }
        });
    }
}

#[test]
fn reconfigure_by_a_new_agent_keeps_clients_rejected() {
    if as_postgres("reconfigure::reconfigure_by_a_new_agent_keeps_clients_rejected") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("a").reconfigured(|settings| settings.synchronous = true))
                .await
                .reconfigured(|_| ());
            a.reconfigure_with(&[], &["host all all all trust"]).await.unwrap();
            assert_eq!(a.query("SELECT count(*) FROM pg_hba_file_rules WHERE auth_method = 'reject'"), "2");
        });
    }
}

#[test]
fn start_falls_back_to_the_last_accepted_pg_hba() {
    if as_postgres("reconfigure::start_falls_back_to_the_last_accepted_pg_hba") {
        runtime().block_on(async {
            let a = primary("a").await;
            a.reconfigure_with(&[], &["local all bob reject"]).await.unwrap();
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            let a = a.reconfigured(|settings| settings.desired.pg_hba = vec!["local all all maybe".into()]);
            a.reconfigure_with(&[("work_mem", "much")], &[]).await.unwrap_err();
            let why = a.postgres.start_primary(&a.runner, soon()).await.unwrap_err().to_string();
            assert!(why.contains("pg_hba") && !why.contains("maybe"), "{why}");
            assert!(
                !a.reconfigure_with(&[], &["local all all maybe"]).await.unwrap(),
                "the agent tries them again"
            );
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert_eq!(
                a.query("SELECT user_name[1] FROM pg_hba_file_rules WHERE auth_method = 'reject'"),
                "bob"
            );
        });
    }
}

#[test]
fn parameters_of_other_versions_are_skipped_at_start_and_reload() {
    // `zero_damaged_pages` is missing in `--describe-config`, and `sort_mem` is an alias of `work_mem`.
    const PARAMETERS: [(&str, &str); 3] =
        [("checkpoint_segments", "8"), ("zero_damaged_pages", "on"), ("sort_mem", "5MB")];
    if as_postgres("reconfigure::parameters_of_other_versions_are_skipped_at_start_and_reload") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("a", &[], &PARAMETERS)).await;
            assert_eq!(["SHOW zero_damaged_pages", "SHOW work_mem"].map(|sql| a.query(sql)), ["on", "5MB"]);
            let mut config = a.postgres.desired_config();
            config.parameters.insert("added_later".into(), "1".into());
            config.parameters.insert("sort_mem".into(), "6MB".into());
            while !a.postgres.reconfigure(config.clone(), soon()).await.unwrap() {}
            assert_eq!(a.query("SHOW work_mem"), "6MB");
            let unknown = a.postgres.unknown_parameters(&config).await;
            assert_eq!(Vec::from_iter(unknown), ["added_later", "checkpoint_segments"]);
            assert!(!a.postgres.has_stale_config().await);
        });
    }
}
