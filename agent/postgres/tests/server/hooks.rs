//! The user's own settings and commands, with a real PostgreSQL 15.

use crate::common::{Node, as_postgres, begun, runtime, soon};

fn words(script: &str) -> [String; 3] {
    ["sh", "-c", script].map(str::to_owned)
}

#[test]
fn a_command_that_fails_says_why_and_one_may_connect() {
    if as_postgres("hooks::a_command_that_fails_says_why_and_one_may_connect") {
        runtime().block_on(async {
            let a = begun(Node::new("ka").but(|settings| settings.synchronous = true)).await;
            a.postgres.run_hook("pre_promote", &words("exit 0"), soon()).await.unwrap();
            let failed = a.postgres.run_hook("pre_promote", &words("sleep 60 & exit 3"), soon()).await;
            assert_eq!(failed.unwrap_err().to_string(), "pre_promote failed: exit status: 3");
            // No standby is there to confirm it.
            let fill = words("psql -q -d \"$0\" -c 'CREATE TABLE filled ()'");
            a.postgres.run_hook_with_dsn("post_bootstrap", &fill, soon()).await.unwrap();
            assert_eq!(a.ask("SELECT count(*) FROM filled"), "0");
        });
    }
}

#[test]
fn settings_of_the_users_own_stand_in_for_those_that_came_with_the_data() {
    if as_postgres("hooks::settings_of_the_users_own_stand_in_for_those_that_came_with_the_data") {
        runtime().block_on(async {
            let a = begun(Node::new("la")).await;
            let path = a.root.join("custom.conf");
            std::fs::write(&path, "work_mem = '7MB'\n").unwrap();
            let custom = a.with_settings(|settings| settings.custom_conf = Some(path.clone()));
            custom.validate_config(soon()).await.unwrap();
            custom.reconfigure(custom.current_settings().wishes.clone(), soon()).await.unwrap();
            assert_eq!(a.ask("SHOW work_mem"), "7MB");
            std::fs::write(&path, "data_directory = '/tmp'\n").unwrap();
            let why = custom.validate_config(soon()).await.unwrap_err().to_string();
            assert_eq!(why, "data_directory is set to /tmp: remove that line");
            let missing = a.with_settings(|settings| settings.custom_conf = Some("/no/where".into()));
            let why = missing.validate_config(soon()).await.unwrap_err().to_string();
            assert!(why.contains("/no/where"), "{why}");
        });
    }
}
