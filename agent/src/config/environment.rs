//! Variables of the environment that stand in for keys of the file: `PATRONI_…`, and over them the same as `PRIMACY_…`.

use super::raw::{File, OneOrMany};
use super::read;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::str::FromStr;

/// A key of the file.
type Place = fn(&mut File) -> &mut Option<String>;

/// The variables without their prefix, and the keys that they stand in for. Patroni's names aren't always those of the
/// file.
const VARIABLES: &[(&str, Place)] = &[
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
    ("ETCD_HOST", |file| &mut file.etcd.without_list().host),
    ("ETCD_URL", |file| &mut file.etcd.without_list().host),
    ("ETCD_PROXY", |file| &mut file.etcd.without_list().proxy),
    ("ETCD_HOSTS", |file| &mut file.etcd.without_list().host),
    ("ETCD3_PROTOCOL", |file| &mut file.etcd3.protocol),
    ("ETCD3_USERNAME", |file| &mut file.etcd3.username),
    ("ETCD3_PASSWORD", |file| &mut file.etcd3.password),
    ("ETCD3_CACERT", |file| &mut file.etcd3.cacert),
    ("ETCD3_CERT", |file| &mut file.etcd3.cert),
    ("ETCD3_KEY", |file| &mut file.etcd3.key),
    ("ETCD3_HOST", |file| &mut file.etcd3.without_list().host),
    ("ETCD3_URL", |file| &mut file.etcd3.without_list().host),
    ("ETCD3_PROXY", |file| &mut file.etcd3.without_list().proxy),
    ("ETCD3_HOSTS", |file| &mut file.etcd3.without_list().host),
    ("POSTGRESQL_LISTEN", |file| &mut file.postgresql.listen),
    ("POSTGRESQL_CONNECT_ADDRESS", |file| &mut file.postgresql.connect_address),
    ("POSTGRESQL_PROXY_ADDRESS", |file| &mut file.postgresql.proxy_address),
    ("POSTGRESQL_DATA_DIR", |file| &mut file.postgresql.data_dir),
    ("POSTGRESQL_CONFIG_DIR", |file| &mut file.postgresql.config_dir),
    ("POSTGRESQL_BIN_DIR", |file| &mut file.postgresql.bin_dir),
];

/// Puts a value into the file, or says what was expected.
type Put = fn(&mut File, &str) -> Result<(), &'static str>;

/// The same for keys that take something else than a text.
const OTHERS: &[(&str, Put)] = &[
    ("LOG_FILE_NUM", |file, text| count(&mut file.log.file_num, text)),
    ("LOG_FILE_SIZE", |file, text| count(&mut file.log.file_size, text)),
    ("RESTAPI_ALLOWLIST", |file, text| {
        file.restapi.allowlist = Some(OneOrMany::One(unquoted(text)));
        Ok(())
    }),
    ("RESTAPI_ALLOWLIST_INCLUDE_MEMBERS", |file, text| {
        flag(&mut file.restapi.allowlist_include_members, text)
    }),
    ("RESTAPI_HTTP_EXTRA_HEADERS", |file, text| names(&mut file.restapi.http_extra_headers, text)),
    ("RESTAPI_HTTPS_EXTRA_HEADERS", |file, text| names(&mut file.restapi.https_extra_headers, text)),
    ("ETCD_USE_PROXIES", |file, text| flag(&mut file.etcd.use_proxies, text)),
    ("ETCD3_USE_PROXIES", |file, text| flag(&mut file.etcd3.use_proxies, text)),
    ("CTL_INSECURE", |file, text| flag(&mut file.ctl.insecure, text)),
];

/// The later one wins.
const PREFIXES: [&str; 2] = ["PATRONI_", "PRIMACY_"];

/// Not keys: where the file is, and its whole text.
const FILES: [&str; 2] = ["CONFIG", "CONFIGURATION"];

/// The names of variables, for messages.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Taken {
    /// They stand in for the file's keys.
    pub used: Vec<String>,
    /// They have the prefix and no effect.
    pub ignored: Vec<String>,
}

/// Puts what the variables say over what the file says. An empty one says nothing.
///
/// # Errors
/// Names each that can't be what it says.
pub(super) fn apply(
    file: &mut File,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Taken, Vec<String>> {
    let readable =
        variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut given: Vec<(String, String)> = readable.filter(|(_, value)| !value.is_empty()).collect();
    given.sort();
    let (mut taken, mut wrong) = (Taken::default(), Vec::new());
    for prefix in PREFIXES {
        for (name, value) in &given {
            let Some(key) = name.strip_prefix(prefix).filter(|key| !FILES.contains(key)) else { continue };
            if let Some((_, put)) = OTHERS.iter().find(|(known, _)| *known == key) {
                wrong.extend(put(file, value).err().map(|expected| format!("{name}: expected {expected}")));
                taken.used.push(name.clone());
                continue;
            }
            let place = match VARIABLES.iter().find(|(known, _)| *known == key) {
                Some((_, place)) => Some(place(file)),
                None => of_role(file, key),
            };
            match place {
                Some(place) => {
                    let hosts = ["_HOSTS", "_HOST"].iter().any(|end| key.ends_with(end));
                    let text = if hosts { unquoted(value) } else { value.clone() };
                    *place = Some(text);
                    taken.used.push(name.clone());
                }
                None => taken.ignored.push(name.clone()),
            }
        }
    }
    if wrong.is_empty() { Ok(taken) } else { Err(wrong) }
}

fn flag(place: &mut Option<bool>, text: &str) -> Result<(), &'static str> {
    *place = Some(match text.to_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => true,
        "false" | "off" | "no" | "0" => false,
        _ => return Err("true or false"),
    });
    Ok(())
}

fn count<T: FromStr>(place: &mut Option<T>, text: &str) -> Result<(), &'static str> {
    *place = Some(text.parse().map_err(|_| "a whole number, zero or more")?);
    Ok(())
}

/// As YAML has them; the braces may be missing. Those of the file stay beside them.
fn names(place: &mut BTreeMap<String, Option<String>>, text: &str) -> Result<(), &'static str> {
    let braced = if text.trim_start().starts_with('{') { text.to_owned() } else { format!("{{{text}}}") };
    place.extend(read::<BTreeMap<_, Option<String>>>(&braced).map_err(|_| "names with values")?);
    Ok(())
}

/// `REPLICATION_PASSWORD` and its like.
fn of_role<'a>(file: &'a mut File, variable: &str) -> Option<&'a mut Option<String>> {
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

/// A list of hosts may be written as one of YAML, or of words in quotes.
fn unquoted(text: &str) -> String {
    let quotes = ['\'', '"'];
    let listed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    listed.filter(|hosts| hosts.contains(quotes)).unwrap_or(text).replace(quotes, "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
    use primacy_tls::Check;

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
    fn variables_win_over_the_file_and_ours_over_patronis() {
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
        let settings = read(FILE, &variables).expect("a good file");
        assert_eq!((settings.name.as_str(), settings.scope.as_str()), ("c", "batman"));
        assert_eq!(settings.etcd.endpoints, ["10.0.0.1:2379", "10.0.0.2:2379"]);
        assert_eq!(settings.postgres.replication.username, "standby");
        assert_eq!(settings.postgres.replication.connection, [("sslmode", "require".to_owned())]);
        assert_eq!(settings.etcd.user.expect("a user").password, "it's", "as it is");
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
        assert_eq!(read("", &variables).expect("all that is needed").prefix, "/service/x/");
    }

    #[test]
    fn a_variable_may_say_a_number_a_word_or_names() {
        let variables = [
            ("PATRONI_LOG_DIR", "/log"),
            ("PATRONI_LOG_FILE_NUM", "7"),
            ("PATRONI_LOG_FILE_SIZE", "1000"),
            ("PATRONI_CTL_INSECURE", "On"),
            ("PATRONI_RESTAPI_HTTP_EXTRA_HEADERS", "X-Frame-Options: DENY, X-Other: '1'"),
            ("PRIMACY_RESTAPI_HTTP_EXTRA_HEADERS", "{X-Other: 2}"),
            ("PRIMACY_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS", "0"),
        ];
        let settings = read(FILE, &variables).expect("a good file");
        let files = settings.log.files.expect("a folder");
        assert_eq!((files.dir.to_str(), files.count, files.bytes), (Some("/log"), 7, 1_000));
        assert_eq!(settings.rest.check, Check::Nothing);
        let headers = &settings.rest.headers;
        assert!(headers["x-frame-options"] == "DENY" && headers["x-other"] == "2", "{headers:?}");
        assert!(!settings.rest.allowed.members && settings.ignored.is_empty());
        let wrong = [
            ("PATRONI_LOG_FILE_NUM", "-1"),
            ("PATRONI_CTL_INSECURE", "perhaps"),
            ("PATRONI_RESTAPI_HTTPS_EXTRA_HEADERS", "[a]"),
        ];
        let expected = "PATRONI_CTL_INSECURE: expected true or false\n\
                        PATRONI_LOG_FILE_NUM: expected a whole number, zero or more\n\
                        PATRONI_RESTAPI_HTTPS_EXTRA_HEADERS: expected names with values";
        assert_eq!(read(FILE, &wrong).expect_err("three mistakes"), expected);
    }

    #[test]
    fn a_variable_without_effect_is_named_and_so_is_one_that_is_wrong() {
        // A service of this name in Kubernetes sets such ones.
        let variables = [("PATRONI_SERVICE_HOST", "10.0.0.1"), ("PRIMACY_CONFIG", "x.yml")];
        assert_eq!(read(FILE, &variables).expect("a good file").ignored, ["PATRONI_SERVICE_HOST"]);
        let wrong = read(FILE, &[("PATRONI_RESTAPI_LISTEN", "a:http")]).expect_err("no port");
        assert!(wrong.contains("restapi.listen: ") && wrong.contains("PATRONI_RESTAPI_LISTEN"), "{wrong}");
    }

    #[test]
    fn hosts_may_be_quoted() {
        for text in ["a:1,b:2", "'a:1','b:2'", "['a:1','b:2']", "\"a:1\",\"b:2\""] {
            assert_eq!(unquoted(text), "a:1,b:2", "{text}");
        }
        assert_eq!(unquoted("[::1]"), "[::1]");
    }
}
