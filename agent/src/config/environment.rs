//! Environment variables that override keys of the file. `PRIMACY_*` takes precedence over `PATRONI_*`.

use super::programs::RENAMED;
use super::raw::{File, OneOrMany};
use super::yaml::read;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::str::FromStr;

/// Selects a string-valued key of the file.
type StringKey = fn(&mut File) -> &mut Option<String>;

/// The variables, without their prefix, and the keys that they override. Patroni's names sometimes differ
/// from the keys.
const VARIABLES: &[(&str, StringKey)] = &[
    ("SCOPE", |file| &mut file.scope),
    ("NAMESPACE", |file| &mut file.namespace),
    ("NAME", |file| &mut file.name),
    ("LOG_TYPE", |file| &mut file.log.r#type),
    ("LOG_LEVEL", |file| &mut file.log.level),
    ("LOG_DIR", |file| &mut file.log.dir),
    ("RESTAPI_LISTEN", |file| &mut file.restapi.listen),
    ("RESTAPI_CONNECT_ADDRESS", |file| &mut file.restapi.connect_address),
    ("RESTAPI_CERTFILE", |file| &mut file.restapi.certfile),
    ("RESTAPI_KEYFILE", |file| &mut file.restapi.keyfile),
    ("RESTAPI_KEYFILE_PASSWORD", |file| &mut file.restapi.keyfile_password),
    ("RESTAPI_CAFILE", |file| &mut file.restapi.cafile),
    ("RESTAPI_VERIFY_CLIENT", |file| &mut file.restapi.verify_client),
    ("CTL_CACERT", |file| &mut file.ctl.cacert),
    ("CTL_CERTFILE", |file| &mut file.ctl.certfile),
    ("CTL_KEYFILE", |file| &mut file.ctl.keyfile),
    ("CTL_KEYFILE_PASSWORD", |file| &mut file.ctl.keyfile_password),
    ("CTL_USERNAME", |file| &mut file.ctl.authentication.username),
    ("CTL_PASSWORD", |file| &mut file.ctl.authentication.password),
    ("RESTAPI_USERNAME", |file| &mut file.restapi.authentication.username),
    ("RESTAPI_PASSWORD", |file| &mut file.restapi.authentication.password),
    ("ETCD_PROTOCOL", |file| &mut file.etcd.protocol),
    ("ETCD_USERNAME", |file| &mut file.etcd.username),
    ("ETCD_PASSWORD", |file| &mut file.etcd.password),
    ("ETCD_CACERT", |file| &mut file.etcd.cacert),
    ("ETCD_CERT", |file| &mut file.etcd.cert),
    ("ETCD_KEY", |file| &mut file.etcd.key),
    ("ETCD_HOST", |file| &mut file.etcd.without_hosts().host),
    ("ETCD_URL", |file| &mut file.etcd.without_hosts().host),
    ("ETCD_PROXY", |file| &mut file.etcd.without_hosts().proxy),
    ("ETCD_HOSTS", |file| &mut file.etcd.without_hosts().host),
    ("ETCD3_PROTOCOL", |file| &mut file.etcd3.protocol),
    ("ETCD3_USERNAME", |file| &mut file.etcd3.username),
    ("ETCD3_PASSWORD", |file| &mut file.etcd3.password),
    ("ETCD3_CACERT", |file| &mut file.etcd3.cacert),
    ("ETCD3_CERT", |file| &mut file.etcd3.cert),
    ("ETCD3_KEY", |file| &mut file.etcd3.key),
    ("ETCD3_HOST", |file| &mut file.etcd3.without_hosts().host),
    ("ETCD3_URL", |file| &mut file.etcd3.without_hosts().host),
    ("ETCD3_PROXY", |file| &mut file.etcd3.without_hosts().proxy),
    ("ETCD3_HOSTS", |file| &mut file.etcd3.without_hosts().host),
    ("POSTGRESQL_LISTEN", |file| &mut file.postgresql.listen),
    ("POSTGRESQL_CONNECT_ADDRESS", |file| &mut file.postgresql.connect_address),
    ("POSTGRESQL_PROXY_ADDRESS", |file| &mut file.postgresql.proxy_address),
    ("POSTGRESQL_DATA_DIR", |file| &mut file.postgresql.data_dir),
    ("POSTGRESQL_CONFIG_DIR", |file| &mut file.postgresql.config_dir),
    ("POSTGRESQL_BIN_DIR", |file| &mut file.postgresql.bin_dir),
];

/// Selects a key whose reader checks the value.
type LenientKey = fn(&mut File) -> &mut Value;

/// Converts a variable to the value that the file would have.
type Conversion = fn(&str, &Value) -> Value;

/// The variables for keys whose invalid values only give a warning. Of two names for one key, the older one sorts first,
/// so that the newer one takes precedence.
const LENIENT_VARIABLES: &[(&str, LenientKey, Conversion)] = &[
    ("LOGFORMAT", |file| &mut file.log.format, log_format),
    ("LOG_FORMAT", |file| &mut file.log.format, log_format),
    ("LOG_DATEFMT", |file| &mut file.log.dateformat, string),
    ("LOG_DATEFORMAT", |file| &mut file.log.dateformat, string),
    ("LOG_STATIC_FIELDS", |file| &mut file.log.static_fields, entries),
    ("LOG_LOGGERS", |file| &mut file.log.loggers, entries),
    ("LOG_MODE", |file| &mut file.log.mode, string),
    ("LOG_TRACEBACK_LEVEL", |file| &mut file.log.traceback_level, string),
    ("LOG_MAX_QUEUE_SIZE", |file| &mut file.log.max_queue_size, string),
    ("LOG_DEDUPLICATE_HEARTBEAT_LOGS", |file| &mut file.log.deduplicate_heartbeat_logs, string),
    ("RESTAPI_CIPHERS", |file| &mut file.restapi.ciphers, string),
    ("RESTAPI_REQUEST_QUEUE_SIZE", |file| &mut file.restapi.request_queue_size, string),
    ("RESTAPI_SERVER_TOKENS", |file| &mut file.restapi.server_tokens, string),
    ("ETCD_SRV", |file| &mut file.etcd.srv, string),
    ("ETCD_SRV_SUFFIX", |file| &mut file.etcd.srv_suffix, string),
    ("ETCD3_SRV", |file| &mut file.etcd3.srv, string),
    ("ETCD3_SRV_SUFFIX", |file| &mut file.etcd3.srv_suffix, string),
    ("POSTGRESQL_PGPASS", |file| &mut file.postgresql.pgpass, string),
];

/// Parses a variable's value into the file. The error describes the expected value.
type Setter = fn(&mut File, &str) -> Result<(), &'static str>;

/// The variables for keys that are not strings.
const TYPED_VARIABLES: &[(&str, Setter)] = &[
    // Patroni's former name, which earlier releases ignored. An invalid value therefore must not stop the agent.
    ("LOGLEVEL", |file, text| {
        if ["DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL"].contains(&text) {
            file.log.level = Some(text.to_owned());
        }
        Ok(())
    }),
    ("LOG_FILE_NUM", |file, text| count(&mut file.log.file_num, text)),
    ("LOG_FILE_SIZE", |file, text| count(&mut file.log.file_size, text)),
    ("RESTAPI_ALLOWLIST", |file, text| {
        file.restapi.allowlist = Some(OneOrMany::One(unquoted(text)));
        Ok(())
    }),
    ("RESTAPI_ALLOWLIST_INCLUDE_MEMBERS", |file, text| {
        flag(&mut file.restapi.allowlist_include_members, text)
    }),
    ("RESTAPI_HTTP_EXTRA_HEADERS", |file, text| mapping(&mut file.restapi.http_extra_headers, text)),
    ("RESTAPI_HTTPS_EXTRA_HEADERS", |file, text| mapping(&mut file.restapi.https_extra_headers, text)),
    ("ETCD_USE_PROXIES", |file, text| flag(&mut file.etcd.use_proxies, text)),
    ("ETCD3_USE_PROXIES", |file, text| flag(&mut file.etcd3.use_proxies, text)),
    ("CTL_INSECURE", |file, text| flag(&mut file.ctl.insecure, text)),
];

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
    given.sort();
    let (mut applied, mut errors) = (Applied::default(), Vec::new());
    for prefix in PREFIXES {
        for (name, value) in &given {
            let Some(key) = name.strip_prefix(prefix).filter(|key| !SOURCE_VARIABLES.contains(key)) else {
                continue;
            };
            if let Some((_, put)) = TYPED_VARIABLES.iter().find(|(known, _)| *known == key) {
                errors.extend(put(file, value).err().map(|expected| format!("{name}: expected {expected}")));
                applied.used.push(name.clone());
                continue;
            }
            if set_lenient(file, key, value) {
                applied.used.push(name.clone());
                continue;
            }
            let field = match VARIABLES.iter().find(|(known, _)| *known == key) {
                Some((_, field)) => Some(field(file)),
                None => role_key(file, key),
            };
            match field {
                Some(field) => {
                    let hosts = ["_HOSTS", "_HOST"].iter().any(|end| key.ends_with(end));
                    let text = if hosts { unquoted(value) } else { value.clone() };
                    *field = Some(text);
                    applied.used.push(name.clone());
                }
                None => applied.ignored.push(name.clone()),
            }
        }
    }
    if errors.is_empty() { Ok(applied) } else { Err(errors) }
}

/// Returns whether `key` is one of [`LENIENT_VARIABLES`] or names a program.
fn set_lenient(file: &mut File, key: &str, text: &str) -> bool {
    if let Some((_, field, convert)) = LENIENT_VARIABLES.iter().find(|(known, ..)| *known == key) {
        let field = field(file);
        *field = convert(text, field);
        return true;
    }
    let program = key.strip_prefix("POSTGRESQL_BIN_").map(str::to_ascii_lowercase);
    let Some(program) = program.filter(|program| RENAMED.contains(&program.as_str())) else { return false };
    let mut names = file.postgresql.bin_name.as_object().cloned().unwrap_or_default();
    names.insert(program, text.into());
    file.postgresql.bin_name = names.into();
    true
}

fn string(text: &str, _: &Value) -> Value {
    text.into()
}

/// A format string, or a YAML list of fields whose brackets are optional.
fn log_format(text: &str, _: &Value) -> Value {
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

/// The key for a variable of a database role, such as `REPLICATION_PASSWORD`.
fn role_key<'a>(file: &'a mut File, variable: &str) -> Option<&'a mut Option<String>> {
    let (role, key) = variable.split_once('_')?;
    let roles = &mut file.postgresql.authentication;
    let role = match role {
        "SUPERUSER" => &mut roles.superuser,
        "REPLICATION" => &mut roles.replication,
        "REWIND" => &mut roles.rewind,
        _ => return None,
    };
    role.key(&key.to_lowercase())
}

/// Converts a list of hosts, written as a YAML list or as quoted words, to a comma-separated string.
fn unquoted(text: &str) -> String {
    let quotes = ['\'', '"'];
    let listed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    listed.filter(|hosts| hosts.contains(quotes)).unwrap_or(text).replace(quotes, "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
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
        for text in ["a:1,b:2", "'a:1','b:2'", "['a:1','b:2']", "\"a:1\",\"b:2\""] {
            assert_eq!(unquoted(text), "a:1,b:2", "{text}");
        }
        assert_eq!(unquoted("[::1]"), "[::1]");
    }
}
