//! Hook scripts and `custom_conf`.

use crate::common::{Node, as_postgres, runtime, soon, start_new_primary};

fn words(script: &str) -> [String; 3] {
    ["sh", "-c", script].map(str::to_owned)
}

#[test]
fn hooks_report_failures_and_can_connect() {
    if as_postgres("hooks::hooks_report_failures_and_can_connect") {
        runtime().block_on(async {
            let a =
                start_new_primary(Node::new("ka").reconfigured(|settings| settings.synchronous = true)).await;
            a.postgres.run_hook("pre_promote", &words("exit 0"), soon()).await.unwrap();
            let failed = a.postgres.run_hook("pre_promote", &words("sleep 60 & exit 3"), soon()).await;
            assert_eq!(failed.unwrap_err().to_string(), "pre_promote failed: exit status: 3");
            // There is no standby to confirm the commit, so the hook's session must not wait for one.
            let fill = words("psql -q -d \"$0\" -c 'CREATE TABLE filled ()'");
            a.postgres.run_hook_with_dsn("post_bootstrap", &fill, soon()).await.unwrap();
            assert_eq!(a.query("SELECT count(*) FROM filled"), "0");
        });
    }
}

#[test]
fn custom_conf_replaces_the_base_configuration() {
    if as_postgres("hooks::custom_conf_replaces_the_base_configuration") {
        runtime().block_on(async {
            let a = start_new_primary(Node::new("la")).await;
            let path = a.root.join("custom.conf");
            std::fs::write(&path, "work_mem = '7MB'\n").unwrap();
            let custom = a.with_settings(|settings| settings.custom_conf = Some(path.clone()));
            custom.validate_config(soon()).await.unwrap();
            custom.reconfigure(custom.current_settings().desired.clone(), soon()).await.unwrap();
            assert_eq!(a.query("SHOW work_mem"), "7MB");
            std::fs::write(&path, "data_directory = '/tmp'\n").unwrap();
            let why = custom.validate_config(soon()).await.unwrap_err().to_string();
            assert_eq!(
                why,
                "data_directory is set to /tmp; remove that line from PostgreSQL's configuration"
            );
            let missing = a.with_settings(|settings| settings.custom_conf = Some("/no/where".into()));
            let why = missing.validate_config(soon()).await.unwrap_err().to_string();
            assert!(why.contains("/no/where"), "{why}");
        });
    }
}
