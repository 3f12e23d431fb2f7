//! Environment variables that override keys of the file. `PRIMACY_*` takes precedence over `PATRONI_*`.

use super::keys::{Etcd, File, OneOrMany};
use super::known::{self, Key};
use super::programs::RENAMED;
use super::store_choice;
use super::yaml::read;
use serde_json::Value;
use std::any::Any;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::Ipv6Addr;
use std::str::FromStr;

/// In ascending order of precedence.
const PREFIXES: [&str; 2] = ["PATRONI_", "PRIMACY_"];

/// Variables that hold the file's path or its whole text instead of one key.
const SOURCE_VARIABLES: [&str; 2] = ["CONFIG", "CONFIGURATION"];

/// The names of the variables that were found, for messages.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Applied {
    /// Variables that override a key.
    pub used: Vec<String>,
    /// Variables with a known prefix that have no effect.
    pub ignored: Vec<String>,
}

/// Overrides keys of `file` with the variables. Empty variables are ignored.
///
/// # Errors
/// Lists each variable with an invalid value.
pub(super) fn apply(
    file: &mut File,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Applied, Vec<String>> {
    let readable =
        variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut given: Vec<(String, String)> = readable.filter(|(_, value)| !value.is_empty()).collect();
    // Of two names for one key, the former one sorts first, so that the current one takes precedence.
    given.sort();
    let mut applied = Applied::default();
    let mut errors = Vec::new();
    for prefix in PREFIXES {
        for (name, value) in &given {
            let Some(key) = name.strip_prefix(prefix).filter(|key| !SOURCE_VARIABLES.contains(key)) else {
                continue;
            };
            if let Some(declared) = key_of(key) {
                // Earlier releases ignored this name, so an invalid value must not stop the agent.
                if key != "LOGLEVEL"
                    || ["DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL"].contains(&value.as_str())
                {
                    errors
                        .extend(set(file, declared, value).err().map(|it| format!("{name}: expected {it}")));
                }
            } else if !rename_program(file, key, value) {
                applied.ignored.push(name.clone());
                continue;
            }
            applied.used.push(name.clone());
        }
    }
    consul_defaults(file, &given);
    if errors.is_empty() { Ok(applied) } else { Err(errors) }
}

/// Takes the keys that the `consul` section lacks from Consul's own variables, as Patroni's library does. Hosts that use Consul for
/// other purposes have them too, so they never select the store.
fn consul_defaults(file: &mut File, variables: &[(String, String)]) {
    let text = |key| {
        Some(variables.iter().find(|(name, _)| name.strip_prefix("CONSUL_HTTP_") == Some(key))?.1.clone())
    };
    let switch = |key| {
        let mut value = None;
        flag(&mut value, &text(key)?).ok().and(value)
    };
    let has_other =
        store_choice::has_etcd(file) || file.zookeeper.hosts.is_some() || !file.kubernetes.labels.is_empty();
    let consul = &mut file.consul;
    let has_section = [&consul.token, &consul.dc, &consul.scheme, &consul.cacert, &consul.cert]
        .iter()
        .any(|it| it.is_some())
        || consul.register_service.or(consul.verify).is_some();
    if has_section && !has_other && consul.host.is_none() && consul.port.is_none() {
        consul.host = text("ADDR").filter(|address| !address.starts_with("unix:"));
    }
    consul.scheme = consul.scheme.take().or((switch("SSL") == Some(true)).then(|| "https".to_owned()));
    consul.verify = consul.verify.or(switch("SSL_VERIFY"));
    consul.token = consul.token.take().or(text("TOKEN"));
}

/// The key that `variable` overrides. What follows the name of a database role may have any case.
fn key_of(variable: &str) -> Option<&'static Key> {
    let is_of_role = matches!(variable.split_once('_'), Some(("SUPERUSER" | "REPLICATION" | "REWIND", _)));
    let variable = if is_of_role { &variable.to_ascii_uppercase() } else { variable };
    known::all().find(|key| [key.variable().as_deref(), key.former_variable].contains(&Some(variable)))
}

/// Parses `text` according to the type of `key`. The error describes the expected value.
fn set(file: &mut File, key: &Key, text: &str) -> Result<(), &'static str> {
    // Kubernetes sets such a `PATRONI_CONSUL_PORT` for a service named `patroni-consul`.
    if ["consul", "zookeeper", "kubernetes"].contains(&key.section.as_str()) && text.starts_with("tcp://") {
        return Ok(());
    }
    let etcd = known::field(file, &key.section).and_then(|section| section.downcast_mut::<Etcd>());
    match (etcd, key.name) {
        (Some(etcd), "host" | "hosts") => etcd.without_hosts().host = Some(unquoted(text)),
        (Some(etcd), "url") => etcd.without_hosts().host = Some(text.to_owned()),
        (Some(etcd), "proxy") => etcd.without_hosts().proxy = Some(text.to_owned()),
        _ => return set_field(known::field(file, &key.path()).expect("a variable has a field"), key, text),
    }
    Ok(())
}

fn set_field(field: &mut dyn Any, key: &Key, text: &str) -> Result<(), &'static str> {
    if let Some(field) = field.downcast_mut() {
        flag(field, text)?;
    } else if let Some(field) = field.downcast_mut() {
        count::<u64>(field, text)?;
    } else if let Some(field) = field.downcast_mut() {
        count::<usize>(field, text)?;
    } else if let Some(field) = field.downcast_mut() {
        mapping(field, text)?;
    } else if let Some(field) = field.downcast_mut() {
        *field = Some(OneOrMany::One(unquoted(text)));
    } else if let Some(field) = field.downcast_mut::<Value>() {
        *field = match key.path().as_str() {
            "log.format" => log_format(text),
            "log.static_fields" | "log.loggers" | "zookeeper.set_acls" => entries(text, field),
            "kubernetes.ports" => read(text).unwrap_or_else(|_| text.into()),
            _ => text.into(),
        };
    } else {
        *field.downcast_mut().expect("all other variables are strings") = Some(text.to_owned());
    }
    Ok(())
}

/// Returns whether the variable `key` sets an entry of `postgresql.bin_name`.
fn rename_program(file: &mut File, key: &str, text: &str) -> bool {
    let program = key.strip_prefix("POSTGRESQL_BIN_").map(str::to_ascii_lowercase);
    let Some(program) = program.filter(|program| RENAMED.contains(&program.as_str())) else { return false };
    let mut names = file.postgresql.bin_name.as_object().cloned().unwrap_or_default();
    names.insert(program, text.into());
    file.postgresql.bin_name = names.into();
    true
}

/// A format string, or a YAML list of fields whose brackets are optional.
fn log_format(text: &str) -> Value {
    let list = if text.trim_start().starts_with(['[', '-']) { text.to_owned() } else { format!("[{text}]") };
    read(&list).ok().filter(|_| !text.contains("%(")).unwrap_or_else(|| text.into())
}

/// Adds a YAML mapping to the entries from the file.
fn entries(text: &str, in_file: &Value) -> Value {
    let Ok(given) = read::<serde_json::Map<_, _>>(&braced(text)) else { return text.into() };
    in_file.as_object().cloned().into_iter().flatten().chain(given).collect()
}

fn braced(text: &str) -> String {
    if text.trim_start().starts_with('{') { text.to_owned() } else { format!("{{{text}}}") }
}

fn flag(field: &mut Option<bool>, text: &str) -> Result<(), &'static str> {
    *field = Some(match text.to_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => true,
        "false" | "off" | "no" | "0" => false,
        _ => return Err("true or false"),
    });
    Ok(())
}

fn count<T: FromStr>(field: &mut Option<T>, text: &str) -> Result<(), &'static str> {
    *field = Some(text.parse().map_err(|_| "a non-negative integer")?);
    Ok(())
}

/// Adds a YAML mapping, whose braces are optional, to the entries from the file.
fn mapping(field: &mut BTreeMap<String, Option<String>>, text: &str) -> Result<(), &'static str> {
    field.extend(
        read::<BTreeMap<_, Option<String>>>(&braced(text)).map_err(|_| "a mapping such as {name: value}")?,
    );
    Ok(())
}

/// Converts a list, written as a YAML list or as quoted words, to a comma-separated string.
fn unquoted(text: &str) -> String {
    let is_quoted = text.contains(['\'', '"']) && text.trim().starts_with('[');
    let text = text.trim().replace(['\'', '"'], "");
    if text.starts_with("- ") {
        return Vec::from_iter(text.lines().map(|line| line.trim().trim_start_matches("- "))).join(",");
    }
    let listed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_address =
        |rest: &str| rest.split([']', '%']).next().is_some_and(|it| it.parse::<Ipv6Addr>().is_ok());
    listed.filter(|rest| is_quoted || !is_address(rest)).unwrap_or(&text).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;
    use primacy_tls::ServerVerification;

    const FILE: &str = "
scope: batman
name: a
restapi: {listen: '127.0.0.1:8008'}
etcd3: {hosts: ['127.0.0.1:2379', '127.0.0.1:2380']}
postgresql: {listen: '127.0.0.1:5432', data_dir: /data}
";

    fn read(yaml: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
        let variables = variables.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        Settings::read(yaml, None, variables)
            .map(|(settings, _)| settings)
            .map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn variable_precedence() {
        let variables = [
            ("PRIMACY_NAME", "c"),
            ("PATRONI_NAME", "b"),
            ("PATRONI_SCOPE", ""),
            ("PATRONI_ETCD3_HOSTS", "'10.0.0.1:2379','10.0.0.2'"),
            ("PATRONI_REPLICATION_USERNAME", "standby"),
            ("PATRONI_REPLICATION_SSLMODE", "require"),
            ("PATRONI_ETCD3_USERNAME", "x"),
            ("PATRONI_ETCD3_PASSWORD", "it's"),
            ("PATH", "/bin"),
        ];
        let settings = read(FILE, &variables).expect("a valid file");
        assert_eq!((settings.name.as_str(), settings.scope.as_str()), ("c", "batman"));
        assert_eq!(settings.store.endpoints, ["10.0.0.1:2379", "10.0.0.2:2379"]);
        assert_eq!(settings.postgres.replication.username, "standby");
        assert_eq!(settings.postgres.replication.connection, [("sslmode", "require".to_owned())]);
        assert_eq!(settings.store.user.expect("a user").password.0, "it's", "quotes in a password are kept");
        assert!(settings.ignored.is_empty());
    }

    #[test]
    fn every_variable_sets_its_own_key() {
        for key in known::all() {
            let Some(variable) = key.variable() else { continue };
            assert_eq!(key_of(&variable).map(Key::path), Some(key.path()));
            let is_used = |text: &&str| {
                let given = [(format!("PATRONI_{variable}").into(), (*text).into())].into_iter();
                apply(&mut File::default(), given).is_ok_and(|applied| applied.used.len() == 1)
            };
            assert!(["1", "a: b"].iter().any(is_used), "{variable}");
        }
    }

    #[test]
    fn no_file_is_needed() {
        let variables = [
            ("PATRONI_SCOPE", "x"),
            ("PATRONI_NAME", "a"),
            ("PATRONI_RESTAPI_LISTEN", "127.0.0.1"),
            ("PATRONI_RESTAPI_ALLOWLIST", "['10.0.0.0/8', 'db1']"),
            ("PATRONI_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS", "on"),
            ("PATRONI_ETCD3_HOST", "127.0.0.1"),
            ("PATRONI_POSTGRESQL_LISTEN", "127.0.0.1"),
            ("PATRONI_POSTGRESQL_DATA_DIR", "/data"),
        ];
        assert_eq!(read("", &variables).expect("all required keys").prefix, "/service/x/");
        let with_site = [&variables[..], &[("PATRONI_SITE", "west")]].concat();
        assert_eq!(read("site: east", &with_site).expect("all required keys").site.as_deref(), Some("west"));
    }

    #[test]
    fn parses_typed_variables() {
        let variables = [
            ("PATRONI_LOG_DIR", "/log"),
            ("PATRONI_LOG_FILE_NUM", "7"),
            ("PATRONI_LOG_FILE_SIZE", "1000"),
            ("PATRONI_CTL_INSECURE", "On"),
            ("PATRONI_RESTAPI_HTTP_EXTRA_HEADERS", "X-Frame-Options: DENY, X-Other: '1'"),
            ("PRIMACY_RESTAPI_HTTP_EXTRA_HEADERS", "{X-Other: 2}"),
            ("PRIMACY_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS", "0"),
        ];
        let settings = read(FILE, &variables).expect("a valid file");
        let files = settings.log.files.expect("a directory");
        assert_eq!((files.dir.to_str(), files.count, files.bytes), (Some("/log"), 7, 1_000));
        assert_eq!(settings.rest.check, ServerVerification::Nothing);
        let headers = &settings.rest.headers;
        assert!(headers["x-frame-options"] == "DENY" && headers["x-other"] == "2", "{headers:?}");
        assert!(!settings.rest.allowlist.members && settings.ignored.is_empty());
        let errors = [
            ("PATRONI_LOG_FILE_NUM", "-1"),
            ("PATRONI_CTL_INSECURE", "perhaps"),
            ("PATRONI_RESTAPI_HTTPS_EXTRA_HEADERS", "[a]"),
        ];
        let expected = "PATRONI_CTL_INSECURE: expected true or false\n\
                        PATRONI_LOG_FILE_NUM: expected a non-negative integer\n\
                        PATRONI_RESTAPI_HTTPS_EXTRA_HEADERS: expected a mapping such as {name: value}";
        assert_eq!(read(FILE, &errors).expect_err("three errors"), expected);
    }

    #[test]
    fn reports_ignored_and_invalid_variables() {
        // Kubernetes sets such variables for a service named `patroni`.
        let variables = [("PATRONI_SERVICE_HOST", "10.0.0.1"), ("PRIMACY_CONFIG", "x.yml")];
        assert_eq!(read(FILE, &variables).expect("a valid file").ignored, ["PATRONI_SERVICE_HOST"]);
        let errors = read(FILE, &[("PATRONI_RESTAPI_LISTEN", "a:http")]).expect_err("no port");
        assert!(errors.contains("restapi.listen: ") && errors.contains("PATRONI_RESTAPI_LISTEN"), "{errors}");
    }

    #[test]
    fn hosts_may_be_quoted() {
        for text in
            ["a:1,b:2", "[a:1,b:2]", "- a:1\n- b:2", "'a:1','b:2'", "['a:1','b:2']", "\"a:1\",\"b:2\""]
        {
            assert_eq!(unquoted(text), "a:1,b:2", "{text}");
        }
        for text in ["[::1]", "[::1]:1,[::2]"] {
            assert_eq!(unquoted(text), text);
        }
    }
}
