//! Tests of the keys whose invalid values only give a warning.

use super::Settings;
use super::log_layout::Layout;
use serde_json::{Value, json};
use std::time::Duration;

fn read(changes: Value, variables: &[(&str, &str)]) -> Settings {
    let file = json!({"scope": "s", "name": "n", "restapi": {"listen": "localhost"}, "etcd3": {"host": "a:1"},
        "postgresql": {"listen": "localhost", "data_dir": "/d"}});
    let [mut file, changes] = [file, changes].map(|value| value.as_object().cloned().expect("a mapping"));
    super::patch(&mut file, changes);
    let variables = variables.iter().map(|(name, value)| (format!("PATRONI_{name}").into(), (*value).into()));
    Settings::read(&Value::Object(file).to_string(), None, variables).expect("valid").0
}

fn with(key: &str, value: Value) -> Settings {
    read(key.rsplit('.').fold(value, |value, name| json!({name: value})), &[])
}

#[test]
fn an_invalid_value_gives_a_warning_that_names_its_key() {
    for (key, value) in [
        ("log.format", json!("%(asctime)s %(levelnme)s")),
        ("log.format", json!("%(message)99999999999s")),
        ("log.format", json!(["message"])),
        ("log.dateformat", json!([1])),
        ("log.static_fields", json!("a")),
        ("log.mode", json!(644)),
        ("log.loggers.patroni", json!("LOUD")),
        ("log.max_queue_size", json!(-1)),
        ("restapi.ciphers", json!("AES256-SHA")),
        ("restapi.request_queue_size", json!("many")),
        ("restapi.server_tokens", json!("full")),
        ("etcd3.srv", json!("a..b")),
        ("postgresql.bin_name", json!("edb-postgres")),
        ("postgresql.bin_name.psql", json!("x")),
        ("postgresql.pgpass", json!({"a": 1})),
        ("postgresql.rewind", json!(1)),
        ("postgresql.use_unix_socket", json!("perhaps")),
        ("postgresql.authentication.rewind.sslnegotiation", json!("direct")),
        ("bootstrap.dcs.postgresql.pg_ctl_timeout", json!("soon")),
    ] {
        let warnings = with(key, value).warnings;
        assert!(
            warnings.len() == 1 && warnings[0].starts_with(&format!("{key}: expected")),
            "{key}: {warnings:?}"
        );
    }
}

#[test]
fn a_value_that_asks_for_another_behavior_is_listed_as_ignored() {
    for (key, satisfied, ignored) in [
        ("postgresql.use_unix_socket", json!("on"), json!(false)),
        ("postgresql.remove_data_directory_on_rewind_failure", json!(true), json!("off")),
        ("log.deduplicate_heartbeat_logs", json!(1), json!(false)),
        ("log.traceback_level", json!("DEBUG"), json!("ERROR")),
    ] {
        let Settings { ignored: none, warnings, .. } = with(key, satisfied);
        assert!(none.is_empty() && warnings.is_empty(), "{key}");
        assert_eq!(with(key, ignored).ignored, [key]);
    }
    let settings =
        with("postgresql.rewind", json!(["debug", "dry-run", "no-sync", {"sync-method": "fsync"}]));
    assert_eq!(settings.postgres.programs.rewind, ["debug", "sync-method=fsync"]);
    assert_eq!(settings.ignored, ["postgresql.rewind.dry-run", "postgresql.rewind.no-sync"]);
}

#[test]
fn variables_set_the_keys() {
    let settings = read(
        json!({"etcd3": null, "log": {"static_fields": {"a": 1}}, "postgresql": {"krbsrvname": "pg"},
            "bootstrap": {"dcs": {"postgresql": {"pg_ctl_timeout": 90}}}}),
        &[
            ("ETCD3_SRV", "example.com"),
            ("ETCD3_SRV_SUFFIX", "pg"),
            ("LOGLEVEL", "DEBUG"),
            ("LOG_DIR", "/l"),
            ("LOG_MODE", "0640"),
            ("LOG_TYPE", "json"),
            ("LOGFORMAT", "%(name)s"),
            ("LOG_FORMAT", "message, levelname: level"),
            ("LOG_STATIC_FIELDS", "b: x"),
            ("POSTGRESQL_BIN_POSTGRES", "edb-postgres"),
            ("REPLICATION_SSLPASSWORD", "hunter2"),
            ("RESTAPI_SERVER_TOKENS", "ProductOnly"),
        ],
    );
    assert!(
        settings.ignored.is_empty()
            && settings.warnings.is_empty()
            && !format!("{settings:?}").contains("hunter2")
    );
    let Settings { store, log, postgres, rest, .. } = settings;
    assert_eq!(
        store.srv.map(|srv| (srv.domain, srv.suffix)),
        Some(("example.com".into(), Some("pg".into())))
    );
    assert_eq!((log.level, log.files.and_then(|files| files.mode)), (tracing::Level::DEBUG, Some(0o640)));
    assert!(
        matches!(log.layout, Layout::Json(fields) if fields.iter().map(|it| &it.0).eq(["message", "level"]))
    );
    assert_eq!(Value::Object(log.static_fields), json!({"a": 1, "b": "x"}));
    assert_eq!(postgres.programs.names["postgres"], "edb-postgres");
    assert_eq!(postgres.programs.start_timeout, Duration::from_secs(90));
    assert_eq!(postgres.replication.connection, [("krbsrvname", "pg".to_owned())]);
    assert_eq!(rest.headers["server"], "Primacy");
}

#[test]
fn dns_decides_on_tls_only_if_the_file_does_not() {
    let tls = |section: Value| read(json!({"etcd3": section}), &[]).store.srv.expect("records").tls;
    assert_eq!(tls(json!({"srv": "a", "host": null})), None);
    assert_eq!(tls(json!({"srv": "a", "host": null, "protocol": "https"})), Some(true));
    assert_eq!(tls(json!({"srv": "a"})), Some(false));
}

#[test]
fn a_quoted_flag_has_the_value_of_an_unquoted_one() {
    assert!(with("restapi.mask_config", json!("yes")).rest.mask_config);
    assert!(!with("restapi.mask_config", json!("false")).rest.mask_config);
    assert_eq!(
        with("ctl.verify_name", json!("false")).rest.check,
        with("ctl.verify_name", json!(false)).rest.check
    );
    assert!(with("primacy.forward_postgres_log", json!("on")).forwards_postgres_log);
}

#[test]
fn some_keys_take_the_value_of_a_scalar_instead_of_its_spelling() {
    let file = "{scope: s, name: n, site: 1.10, restapi: {listen: localhost}, etcd3: {host: 'a:1'}, primacy: {pooler_key_file: off}, \
                postgresql: {listen: localhost, data_dir: /d, create_replica_methods: false, default_parameters: {work_mem: 65_536}}}";
    let settings = Settings::parse(file).expect("valid");
    assert_eq!(settings.site.as_deref(), Some("1.1"));
    assert_eq!(settings.pooler_key_file, None);
    assert_eq!(settings.methods.replica, [super::Method::basebackup()]);
    assert_eq!(settings.postgres.parameters["work_mem"], "65536");
}
