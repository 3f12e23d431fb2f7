//! Other settings for a server that runs.

use crate::common::{Node, SECRET, as_postgres, begun, primary, runtime, soon, standby};
use primacy_postgres::{DesiredConfig, Error, Instant};
use serde_json::json;
use std::sync::Arc;

impl Node {
    async fn wants(&self, parameters: &[(&str, &str)], pg_hba: &[&str]) -> Result<bool, Error> {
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
fn other_settings_count_at_once_and_after_each_start() {
    if as_postgres("reload::other_settings_count_at_once_and_after_each_start") {
        runtime().block_on(async {
            let (a, few) = (primary("a").await, ("shared_buffers", "16MB"));
            // The first line never matches as long as there is no TLS, which is no mistake.
            let pg_hba = ["hostssl all all all scram-sha-256", "local all bob reject"];
            assert!(a.wants(&[few, ("work_mem", "7MB")], &pg_hba).await.unwrap());
            assert_eq!(a.ask("SHOW work_mem"), "7MB");
            assert_eq!(
                a.ask("SELECT user_name[1] FROM pg_hba_file_rules WHERE auth_method = 'reject'"),
                "bob"
            );
            assert!(a.postgres.pending_restart(soon()).await.unwrap().is_null());

            a.wants(&[few, ("work_mem", "8MB"), ("max_connections", "33")], &[]).await.unwrap();
            let pending = a.postgres.pending_restart(soon()).await.unwrap();
            assert_eq!(pending, json!({"max_connections": {"old_value": "100", "new_value": "33"}}));
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            assert!(!a.wants(&[few, ("work_mem", "9MB"), ("max_connections", "33")], &[]).await.unwrap());
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert_eq!((a.ask("SHOW work_mem"), a.ask("SHOW max_connections")), ("9MB".into(), "33".into()));
            assert!(a.postgres.pending_restart(soon()).await.unwrap().is_null());
        });
    }
}

#[test]
fn what_postgresql_does_not_take_changes_nothing() {
    if as_postgres("reload::what_postgresql_does_not_take_changes_nothing") {
        runtime().block_on(async {
            let a = primary("b").await;
            let b = standby("c", &a).await;
            for node in [&a, &b] {
                let refused = async |parameters: &[(&str, &str)], pg_hba: &[&str]| {
                    node.wants(parameters, pg_hba).await.unwrap_err().to_string()
                };
                // The first two would only end the next start.
                for (name, value) in
                    [("work_men", "1MB"), ("max_connections", "many"), ("work_mem", "1 barrel")]
                {
                    let why = refused(&[(name, value)], &[]).await;
                    assert!(why.contains(name), "{why}");
                }
                let why =
                    refused(&[("work_mem", "9MB")], &["local all all trust", "local all all maybe"]).await;
                assert_eq!(why, "pg_hba: line 2: invalid authentication method \"maybe\"");
                let why =
                    refused(&[], &["host all all all ldap ldapserver=x ldapbindpasswd=my secret"]).await;
                assert!(why.starts_with("pg_hba: line 1: ") && !why.contains("secret"), "{why}");
                // Loaded it is, and ends each new session.
                refused(&[("session_preload_libraries", "nowhere")], &[]).await;
                let until = soon();
                while node.postgres.probe(soon()).await.is_err() {
                    assert!(Instant::now() < until);
                }
                assert_eq!(node.ask("SHOW work_mem"), "4MB");
                assert_eq!(node.ask("SELECT count(*) FROM pg_hba_file_rules WHERE error IS NOT NULL"), "0");
            }
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert_eq!(b.ask("SHOW shared_buffers"), "16MB");
        });
    }
}

#[test]
fn what_the_agent_began_with_is_put_over_nothing() {
    if as_postgres("reload::what_the_agent_began_with_is_put_over_nothing") {
        runtime().block_on(async {
            let a = primary("d").await;
            let read = |name: &str| std::fs::read_to_string(a.root.join("data").join(name)).unwrap();
            let before = ["postgresql.conf", "pg_hba.conf"].map(read);
            let wrong = |name: &str| DesiredConfig {
                parameters: [(name.to_owned(), "1".to_owned())].into(),
                ..DesiredConfig::default()
            };
            // Its file has got a mistake since the server started.
            let again = a.with_settings(|settings| settings.wishes = wrong("work_men"));
            again.reconfigure(wrong("work_man"), soon()).await.unwrap_err();
            // Somebody else's server.
            std::fs::remove_file(a.root.join("data/primacy.json")).unwrap();
            let why = a.wants(&[], &[]).await.unwrap_err().to_string();
            assert!(why.contains("isn't this agent's"), "{why}");
            assert_eq!(["postgresql.conf", "pg_hba.conf"].map(read), before);
        });
    }
}

#[test]
fn who_takes_no_sessions_yet_is_asked_again() {
    if as_postgres("reload::who_takes_no_sessions_yet_is_asked_again") {
        runtime().block_on(async {
            let a = primary("e").await;
            let b = standby("f", &a).await;
            let closed = [("shared_buffers", "16MB"), ("hot_standby", "off")];
            assert!(b.wants(&closed, &[]).await.unwrap());
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            let open = [("shared_buffers", "16MB"), ("hot_standby", "on")];
            assert!(!b.wants(&open, &[]).await.unwrap(), "nobody can answer");
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert!(b.wants(&open, &[]).await.unwrap());
        });
    }
}

#[test]
fn names_of_the_system_are_mapped_as_the_user_says() {
    if as_postgres("reload::names_of_the_system_are_mapped_as_the_user_says") {
        runtime().block_on(async {
            let a = primary("d").await;
            let wants = async |lines: &[&str]| {
                let pg_ident = lines.iter().map(ToString::to_string).collect();
                let wishes = DesiredConfig { pg_ident, ..a.postgres.current_settings().wishes.clone() };
                a.postgres.reconfigure(wishes, soon()).await.map_err(|error| error.to_string())
            };
            let (path, own) = (a.root.join("data/pg_ident.conf"), b"# \xe9\nnonsense\n");
            std::fs::write(&path, own).unwrap();
            assert_eq!(wants(&[]).await, Ok(true), "the user's own file");
            assert_eq!(std::fs::read(&path).unwrap(), own);
            std::fs::write(&path, "mine a b\n").unwrap();
            let mut for_primary = a.postgres.current_settings().wishes.clone();
            let pg_ident = vec!["map x y".to_owned()];
            for_primary.primary = Some(Arc::new(DesiredConfig { pg_ident, ..for_primary.clone() }));
            a.postgres.reconfigure(for_primary, soon()).await.unwrap();
            assert!(std::fs::read_to_string(&path).unwrap().contains("map x y"));
            let wrong = DesiredConfig {
                pg_hba: vec!["local al".into()],
                ..a.postgres.current_settings().wishes.clone()
            };
            a.postgres.reconfigure(wrong, soon()).await.unwrap_err();
            assert!(std::fs::read_to_string(&path).unwrap().contains("map x y"), "as it was");
            assert_eq!(wants(&[]).await, Ok(true));
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine a b\n", "it is there again");
            std::fs::remove_file(&path).unwrap();
            assert_eq!(wants(&[]).await, Ok(true), "no file at all");

            if !a.postgres.current_settings().has(primacy_postgres::Feature::IdentFileMappings) {
                assert_eq!(wants(&["map x y"]).await, Ok(true));
                return assert!(std::fs::read_to_string(&path).unwrap().contains("map x y"));
            }
            let known = || a.ask("SELECT map_name, sys_name, pg_username FROM pg_ident_file_mappings");
            assert_eq!(wants(&["map /^(.*)@x$ \\1"]).await, Ok(true));
            assert_eq!(known(), "map|/^(.*)@x$|\\1");
            let refused = wants(&["map alone"]).await.unwrap_err();
            assert!(refused.starts_with("pg_ident: line 1: missing entry"), "{refused}");
            assert_eq!(known(), "map|/^(.*)@x$|\\1");
            assert_eq!(wants(&[]).await, Ok(true));
            assert_eq!(known(), "", "what the agent has written goes with the lines");
        });
    }
}

#[test]
fn who_leads_gets_the_settings_for_a_primary() {
    if as_postgres("reload::who_leads_gets_the_settings_for_a_primary") {
        runtime().block_on(async {
            let (a, b) = (primary("d").await, standby("e", &primary("f").await).await);
            for node in [&a, &b] {
                let mut standby = node.postgres.current_settings().wishes.clone();
                let mut primary = standby.clone();
                standby.parameters.insert("work_mem".into(), "3MB".into());
                primary.parameters.insert("work_mem".into(), "9MB".into());
                primary.pg_hba = vec!["local all bob reject".into()];
                node.postgres
                    .reconfigure(DesiredConfig { primary: Some(Arc::new(primary)), ..standby }, soon())
                    .await
                    .unwrap();
            }
            let (good, now) = (b.postgres.current_settings().wishes.clone(), b.ask("SHOW work_mem"));
            let wrong = DesiredConfig { pg_hba: vec!["local al".into()], ..good.clone() };
            let refused = b
                .postgres
                .reconfigure(DesiredConfig { primary: Some(Arc::new(wrong)), ..good }, soon())
                .await;
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("pg_hba: line 1") && b.ask("SHOW work_mem") == now, "{why}");
            let asked = |node: &Node| {
                (
                    node.ask("SHOW work_mem"),
                    node.ask("SELECT count(*) FROM pg_hba_file_rules WHERE auth_method = 'reject'"),
                )
            };
            assert_eq!((asked(&a), asked(&b)), (("9MB".into(), "1".into()), ("3MB".into(), "0".into())));
            b.closed(soon()).await;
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
fn a_new_password_counts_from_then_on() {
    if as_postgres("reload::a_new_password_counts_from_then_on") {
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
fn a_mistake_in_what_only_a_primary_has_keeps_nobody_from_leading_or_from_starting_again() {
    if as_postgres(
        "reload::a_mistake_in_what_only_a_primary_has_keeps_nobody_from_leading_or_from_starting_again",
    ) {
        runtime().block_on(async {
            let b = standby("h", &primary("i").await).await;
            let next = b.with_settings(|settings| {
                let pg_hba = vec!["local al".to_owned()];
                let wrong = DesiredConfig { pg_hba, ..settings.wishes.clone() };
                settings.wishes.primary = Some(Arc::new(wrong));
            });
            b.closed(soon()).await;
            next.promote(2, soon()).await.unwrap();
            next.apply_primary_config(soon()).await.unwrap();
            // The agent tries what it began with once more.
            next.reconfigure(next.current_settings().wishes.clone(), soon()).await.unwrap_err();
            next.stop(&b.runner, soon()).await.unwrap();
            next.start_primary(&b.runner, soon()).await.unwrap();
            assert_eq!(b.ask("SELECT pg_is_in_recovery()"), "f");
        });
    }
}

#[test]
fn what_has_changed_while_no_agent_ran_is_noticed() {
    if as_postgres("reload::what_has_changed_while_no_agent_ran_is_noticed") {
        runtime().block_on(async {
            let a = primary("a").await;
            assert!(!a.with_settings(|_| ()).has_stale_config().await);
            let changes: [fn(&mut DesiredConfig); 3] = [
                |wishes| drop(wishes.parameters.insert("work_mem".into(), "7MB".into())),
                |wishes| wishes.pg_hba.push("local all bob reject".into()),
                |wishes| wishes.pg_ident.push("staff bob postgres".into()),
            ];
            for change in changes {
                assert!(a.with_settings(|settings| change(&mut settings.wishes)).has_stale_config().await);
            }
        });
    }
}

#[test]
fn other_settings_of_the_next_agent_let_no_client_in() {
    if as_postgres("reload::other_settings_of_the_next_agent_let_no_client_in") {
        runtime().block_on(async {
            let a = begun(Node::new("a").but(|settings| settings.synchronous = true)).await.but(|_| ());
            a.wants(&[], &["host all all all trust"]).await.unwrap();
            assert_eq!(a.ask("SELECT count(*) FROM pg_hba_file_rules WHERE auth_method = 'reject'"), "2");
        });
    }
}

#[test]
fn a_mistake_that_comes_while_nothing_runs_keeps_no_server_down() {
    if as_postgres("reload::a_mistake_that_comes_while_nothing_runs_keeps_no_server_down") {
        runtime().block_on(async {
            let a = primary("a").await;
            a.wants(&[], &["local all bob reject"]).await.unwrap();
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            let a = a.but(|settings| settings.wishes.pg_hba = vec!["local all all maybe".into()]);
            a.wants(&[("work_men", "1MB")], &[]).await.unwrap_err();
            let why = a.postgres.start_primary(&a.runner, soon()).await.unwrap_err().to_string();
            assert!(why.contains("pg_hba") && !why.contains("maybe"), "{why}");
            assert!(!a.wants(&[], &["local all all maybe"]).await.unwrap(), "the agent tries them again");
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert_eq!(
                a.ask("SELECT user_name[1] FROM pg_hba_file_rules WHERE auth_method = 'reject'"),
                "bob"
            );
        });
    }
}
