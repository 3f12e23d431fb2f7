//! The `primacy.pgbouncer` section: the PgBouncer instances that the agent pauses, repoints and resumes.

use super::address::{Address, parse_address};
use super::errors::Errors;
use super::keys;
use super::time::{DURATION_SYNTAX, parse_duration};
use primacy_core::Span;
use primacy_core::policy::pooler::Options;
use primacy_tls::{Files, Secret};
use std::path::PathBuf;

const KEY: &str = "primacy.pgbouncer";
const DEFAULT_PORT: u16 = 6432;

/// PgBouncer's admin console takes an argument of 63 bytes, which includes its quotes and the prefix of the marker.
const DATABASE_BYTES_MAX: usize = 47;

/// The console takes a value of 255 bytes, which includes its quotes, the member's name and `.ini`.
const CONFIG_DIR_BYTES_MAX: usize = 180;

/// The settings for all PgBouncer instances of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PgBouncer {
    /// The addresses of the instances.
    pub hosts: Vec<Address>,
    /// One of PgBouncer's `admin_users`.
    pub username: String,
    /// That user's password.
    pub password: Option<Secret>,
    /// Set if the connections use TLS.
    pub tls: Option<Files>,
    /// The directory on PgBouncer's host that has a configuration file for each member; `None` if PgBouncer is never
    /// repointed.
    pub config_dir: Option<String>,
    /// The entries of PgBouncer's `[databases]` to pause. If there are none, PgBouncer is paused as a whole.
    pub databases: Vec<String>,
    /// The timeouts.
    pub options: Options,
}

impl PgBouncer {
    /// The file that points PgBouncer at `member`; `None` if PgBouncer is never repointed.
    pub fn member_file(&self, member: &str) -> Option<String> {
        Some(format!("{}/{member}.ini", self.config_dir.as_ref()?))
    }
}

pub(super) fn config(given: Option<&keys::PgBouncer>, errors: &mut Errors) -> Option<PgBouncer> {
    let given = given?;
    let path = |text: &Option<String>| text.as_ref().filter(|text| !text.is_empty()).map(PathBuf::from);
    let trusted = path(&given.cacert);
    let certificate = path(&given.certfile);
    let key = path(&given.keyfile);
    if trusted.is_none() && (certificate.is_some() || key.is_some()) {
        errors.push(format!("{KEY}.cacert: missing; certfile and keyfile need TLS, which this key enables"));
    }
    Some(PgBouncer {
        hosts: hosts(given.hosts.as_deref().unwrap_or_default(), errors),
        username: errors.required(&format!("{KEY}.username"), given.username.clone()),
        password: given.password.clone().map(Secret),
        tls: trusted.is_some().then_some(Files { trusted, certificate, key, password: None }),
        config_dir: given.config_dir.as_deref().map(|text| config_dir(text, errors)),
        databases: databases(given.databases.as_deref().unwrap_or_default(), errors),
        options: options(given, errors),
    })
}

fn hosts(given: &[String], errors: &mut Errors) -> Vec<Address> {
    if given.is_empty() {
        errors.push(format!("{KEY}.hosts: missing; list the host:port of each PgBouncer"));
    }
    let mut hosts = Vec::new();
    for text in given {
        let is_remote =
            |address: &Address| address.host != "0.0.0.0" && !address.host.contains(['/', ',', ' ']);
        match parse_address(text, DEFAULT_PORT).filter(is_remote) {
            Some(address) if hosts.contains(&address) => {}
            Some(address) => hosts.push(address),
            None => errors.push(format!("{KEY}.hosts: expected one host:port in each item, found {text:?}")),
        }
    }
    hosts
}

/// The length of `text` once each `quote` in it is doubled.
fn quoted_length(text: &str, quote: char) -> usize {
    text.len() + text.matches(quote).count()
}

fn config_dir(text: &str, errors: &mut Errors) -> String {
    if !text.starts_with('/')
        || text.contains(char::is_control)
        || quoted_length(text, '\'') > CONFIG_DIR_BYTES_MAX
    {
        errors.push(format!(
            "{KEY}.config_dir: expected an absolute path on PgBouncer's host of at most {CONFIG_DIR_BYTES_MAX} bytes, found {text:?}"
        ));
    }
    text.trim_end_matches('/').to_owned()
}

fn databases(given: &[String], errors: &mut Errors) -> Vec<String> {
    let mut databases = Vec::new();
    for name in given {
        if ["", "*", "pgbouncer"].contains(&name.as_str()) || name.contains(char::is_control) {
            errors.push(format!(
                "{KEY}.databases: PgBouncer cannot pause {name:?}; omit this key to pause all databases"
            ));
        } else if quoted_length(name, '"') > DATABASE_BYTES_MAX {
            errors.push(format!(
                "{KEY}.databases: {name:?} is longer than {DATABASE_BYTES_MAX} bytes; omit this key to pause all databases"
            ));
        } else if !databases.contains(name) {
            databases.push(name.clone());
        }
    }
    databases
}

fn options(given: &keys::PgBouncer, errors: &mut Errors) -> Options {
    let mut options = Options::default();
    for (key, text, value) in [
        ("drain_timeout", &given.drain_timeout, &mut options.drain_timeout),
        ("pause_timeout", &given.pause_timeout, &mut options.pause_timeout),
        ("resume_delay", &given.resume_delay, &mut options.resume_delay),
    ] {
        let Some(text) = text else { continue };
        match parse_duration(text).map(|duration| duration.as_secs()).filter(|seconds| *seconds <= 3_600) {
            Some(seconds) => *value = Span::secs(seconds),
            None => errors.push(format!("{KEY}.{key}: expected {DURATION_SYNTAX}, up to 1h; found {text:?}")),
        }
    }
    if options.pause_timeout <= options.drain_timeout + options.resume_delay {
        errors.push(format!(
            "{KEY}.pause_timeout: must be longer than drain_timeout and resume_delay together, which is {} s",
            (options.drain_timeout + options.resume_delay).0 / Span::secs(1).0
        ));
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::yaml::read;

    fn parse(section: &str) -> (PgBouncer, String) {
        let mut errors = Errors::default();
        let settings = config(Some(&read(section).expect("valid YAML")), &mut errors).expect("a section");
        (settings, errors.0.join("\n"))
    }

    #[test]
    fn reads_the_keys_and_hides_the_password() {
        let (settings, errors) = parse(
            "{hosts: [a, 'a:6432', '[::1]:7'], username: u, password: hunter2, config_dir: /etc/x/, \
             databases: [b, b], pause_timeout: 1min}",
        );
        assert_eq!(errors, "");
        assert_eq!(settings.hosts.iter().map(Address::to_string).collect::<Vec<_>>(), ["a:6432", "[::1]:7"]);
        assert_eq!((settings.config_dir.as_deref(), settings.databases.len()), (Some("/etc/x"), 1));
        assert_eq!((settings.options.pause_timeout, &settings.tls), (Span::secs(60), &None));
        assert!(!format!("{settings:?}").contains("hunter2"));
    }

    #[test]
    fn bad_values_name_their_key() {
        let long = format!("databases: [{}]", "d".repeat(48));
        for (keys, message) in [
            ("config_dir: etc", "config_dir: expected an absolute path"),
            ("databases: ['*']", "databases: PgBouncer cannot pause"),
            (&long, "longer than 47 bytes"),
            ("drain_timeout: soon", "drain_timeout: expected a number"),
            ("drain_timeout: 30", "pause_timeout: must be longer"),
            ("certfile: /c", "cacert: missing"),
        ] {
            let errors = parse(&format!("{{hosts: [a], username: u, {keys}}}")).1;
            assert!(errors.starts_with(KEY) && errors.contains(message), "{keys}: {errors}");
        }
        assert_eq!(parse("{}").1.matches("missing").count(), 2);
        assert_eq!(parse("{hosts: [/run/x, 'a,b', '*:6432'], username: u}").1.lines().count(), 3);
    }
}
