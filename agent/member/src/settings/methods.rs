//! The user's commands that create a data directory from a backup: `bootstrap.method` and
//! `postgresql.create_replica_methods`.

use super::errors::Errors;
use super::keys;
use super::section::Section;
use super::time::{DURATION_SYNTAX, parse_duration};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The name of the built-in replica method.
const BASEBACKUP: &str = "basebackup";

/// The ways in which this member creates a data directory.
#[derive(Clone, Debug, PartialEq)]
pub struct Methods {
    /// The method that replaces `initdb`.
    pub bootstrap: Option<BootstrapMethod>,
    /// The replica methods, in the order in which they are tried. There is at least one.
    pub replica: Vec<Method>,
    /// How long a command or the recovery of a backup may make no progress.
    pub stall_timeout: Duration,
    /// The keys below `postgresql`, in which a replica method has its section.
    sections: Section,
}

/// A named command, and the keys of its section.
#[derive(Clone, Debug, PartialEq)]
pub struct Method {
    /// The name of the method and of its section.
    pub name: String,
    keys: Section,
}

/// The method that restores the first data directory of a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct BootstrapMethod(pub Method);

/// The text of a scalar. Existing scripts expect booleans to be capitalized.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        other => other.to_string(),
    }
}

impl Method {
    /// The built-in method, which runs `pg_basebackup`.
    pub fn basebackup() -> Method {
        Method { name: BASEBACKUP.to_owned(), keys: Section::new() }
    }

    /// Whether this is the built-in method.
    pub fn is_basebackup(&self) -> bool {
        self.name == BASEBACKUP
    }

    /// Whether the method works without a running server to copy.
    pub fn needs_no_leader(&self) -> bool {
        !self.is_basebackup() && (self.flag("no_leader") || self.flag("no_master"))
    }

    /// The method as if it had `no_leader`.
    pub fn without_leader(mut self) -> Method {
        self.keys.insert("no_leader".to_owned(), Value::Bool(true));
        self
    }

    /// Whether the command may overwrite the previous data directory to reuse its files.
    pub fn keeps_data(&self) -> bool {
        !self.is_basebackup() && self.flag("keep_data")
    }

    fn flag(&self, key: &str) -> bool {
        let is_off =
            |value: &Value| ["", "null", "0", "false", "off", "no"].contains(&&*text(value).to_lowercase());
        self.keys.get(key).is_some_and(|value| !is_off(value))
    }

    /// The command line of a replica method. `standard` are the options that `no_params` omits.
    ///
    /// # Errors
    /// If the command cannot be split into words.
    pub fn replica_argv(&self, standard: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let flags: &[&str] =
            if self.flag("no_params") { &["no_leader", "no_master", "keep_data"] } else { &[] };
        self.argv("postgresql", flags, standard)
    }

    fn argv(
        &self,
        section: &str,
        reserved: &[&str],
        standard: &[(&str, &str)],
    ) -> Result<Vec<String>, String> {
        let command =
            self.keys.get("command").filter(|it| !it.is_null()).map_or_else(|| self.name.clone(), text);
        let mut argv = shlex::split(&command).filter(|words| !words.is_empty()).ok_or_else(|| {
            format!("{section}.{}.command: the command is empty or has an unclosed quote", self.name)
        })?;
        let standard = if self.flag("no_params") { &[] } else { standard };
        let is_passed = |key: &str| {
            !["command", "no_params"].contains(&key)
                && !reserved.contains(&key)
                && standard.iter().all(|(name, _)| *name != key)
        };
        let own = self.keys.iter().filter(|(key, value)| is_passed(key) && !value.is_null());
        argv.extend(own.map(|(key, value)| format!("--{key}={}", text(value))));
        argv.extend(standard.iter().map(|(key, value)| format!("--{key}={value}")));
        Ok(argv)
    }
}

impl BootstrapMethod {
    pub(super) fn new(name: &str, keys: Section) -> BootstrapMethod {
        BootstrapMethod(Method { name: name.to_owned(), keys })
    }

    /// The command line. `standard` are the options that `no_params` omits.
    ///
    /// # Errors
    /// If the command cannot be split into words.
    pub fn argv(&self, standard: &[(&str, &str)]) -> Result<Vec<String>, String> {
        self.0.argv(
            "bootstrap",
            &["keep_existing_recovery_conf", "recovery_conf", "scope", "datadir"],
            standard,
        )
    }

    /// Whether the recovery parameters that the command writes apply.
    pub fn keeps_recovery_conf(&self) -> bool {
        self.0.flag("keep_existing_recovery_conf")
    }

    /// The parameters in `recovery_conf`, without those that PostgreSQL no longer has.
    ///
    /// # Errors
    /// If one of them cannot be applied.
    pub fn recovery_conf(&self) -> Result<BTreeMap<String, String>, String> {
        let path = format!("bootstrap.{}.recovery_conf", self.0.name);
        let mut parameters = BTreeMap::new();
        let given = match self.0.keys.get("recovery_conf") {
            None | Some(Value::Null) => return Ok(parameters),
            Some(Value::Object(given)) => given,
            Some(_) => return Err(format!("{path}: expected a mapping of keys to values")),
        };
        for (name, value) in given.iter().filter(|(_, value)| !value.is_null() && *value != "") {
            match (name.to_ascii_lowercase(), text(value)) {
                (name, _) if OBSOLETE.contains(&name.as_str()) => {}
                (name, action) if name == "recovery_target_action" && action != "promote" => {
                    return Err(format!(
                        "{path}.{name}: only promote is supported; to inspect the data first, restore it outside the \
                         cluster and run primacy adopt afterwards"
                    ));
                }
                (name, value) if RECOVERY.contains(&name.as_str()) || TARGETS.contains(&name.as_str()) => {
                    parameters.insert(name, value);
                }
                (name, _) => return Err(format!("{path}: {name:?} is not a parameter of archive recovery")),
            }
        }
        if parameters.keys().filter(|name| TARGETS.contains(&name.as_str())).count() > 1 {
            return Err(format!("{path}: set only one of {}", TARGETS.join(", ")));
        }
        Ok(parameters)
    }
}

/// The parameters that name a recovery target. PostgreSQL accepts one of them.
pub const TARGETS: [&str; 5] = [
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
];

const RECOVERY: [&str; 7] = [
    primacy_postgres::EndCheck::PARAMETER,
    "restore_command",
    "recovery_end_command",
    "archive_cleanup_command",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_timeline",
];

/// Parameters of older PostgreSQL versions, which templates still contain.
const OBSOLETE: [&str; 4] =
    ["standby_mode", "pause_at_recovery_target", "trigger_file", "promote_trigger_file"];

impl Methods {
    /// The replica methods with these names; the built-in one if there are none.
    pub fn named(&self, names: &[String]) -> Vec<Method> {
        let keys =
            |name: &String| self.sections.get(name).and_then(Value::as_object).cloned().unwrap_or_default();
        let methods: Vec<_> =
            names.iter().map(|name| Method { name: name.clone(), keys: keys(name) }).collect();
        if methods.is_empty() { vec![Method::basebackup()] } else { methods }
    }

    /// The reasons why methods cannot run. They do not keep an agent from starting, which may never need them.
    pub(super) fn problems(&self) -> Vec<String> {
        let bootstrap = self.bootstrap.iter().flat_map(|it| [it.argv(&[]).err(), it.recovery_conf().err()]);
        bootstrap.chain(self.replica.iter().map(|it| it.replica_argv(&[]).err())).flatten().collect()
    }
}

/// The names in a list of methods, which may also be one comma-separated string.
fn method_names(list: &Value) -> Vec<String> {
    let items = list.as_array().map_or(std::slice::from_ref(list), Vec::as_slice);
    let names = items.iter().filter_map(Value::as_str).flat_map(|text| text.split(',')).map(str::trim);
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Reads the methods. Their sections can have any name, and are therefore taken from the `document`. A key of the member's own `postgresql` section replaces the cluster-wide one.
pub(super) fn config(file: &keys::File, document: &Value, errors: &mut Errors) -> Methods {
    let both = [&document["bootstrap"]["dcs"]["postgresql"], &document["postgresql"]];
    let given = both.iter().filter_map(|section| section.as_object()).flatten();
    let mut sections: Section = given
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    let own = &file.postgresql;
    let shared = &file.bootstrap.dcs.postgresql;
    let keys = [
        (&own.create_replica_methods, &shared.create_replica_methods),
        (&own.create_replica_method, &shared.create_replica_method),
    ];
    let lists = keys.map(|(own, shared)| method_names(if own.is_null() { shared } else { own }));
    let names = lists.into_iter().find(|names| !names.is_empty());
    // Other keys would make a change of `listen` look like a change of the methods, and keep passwords in debug output.
    sections.retain(|key, value| value.is_object() && key != "authentication");
    let name = file.bootstrap.method();
    let bootstrap = match &document["bootstrap"][name] {
        Value::Object(keys) if name != "initdb" && keys.get("command").is_some_and(Value::is_string) => {
            Some(BootstrapMethod::new(name, keys.clone()))
        }
        _ => None,
    };
    let given = file.primacy.restore_stall_timeout();
    let stall_timeout = parse_duration(given).unwrap_or_default();
    if stall_timeout.is_zero() {
        errors.push(format!(
            "primacy.restore_stall_timeout: expected {DURATION_SYNTAX}, above zero; found {given:?}"
        ));
    }
    let mut methods = Methods { bootstrap, replica: Vec::new(), stall_timeout, sections };
    methods.replica = methods.named(&names.unwrap_or_default());
    methods
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn methods(document: &Value) -> Methods {
        let file = crate::settings::yaml::read(&document.to_string()).expect("valid");
        config(&file, document, &mut Errors::default())
    }

    #[test]
    fn replica_method_gets_its_keys_as_single_arguments() {
        let read = methods(&json!({
            "bootstrap": {"dcs": {"postgresql": {"create_replica_methods": ["a", "b", "basebackup"], "a": {"command": "x"}}}},
            "postgresql": {
                "a": {"command": "'my tool' --fast", "dir": "it's $HOME", "no_leader": true, "datadir": "/other"},
                "b": {"no_params": 1, "keep_data": "true", "no_leader": 0, "jobs": 4},
            },
        }));
        let argv = |at: usize| read.replica[at].replica_argv(&[("datadir", "/d")]).unwrap();
        assert_eq!(argv(0), ["my tool", "--fast", "--dir=it's $HOME", "--no_leader=True", "--datadir=/d"]);
        assert_eq!(argv(1), ["b", "--jobs=4"]);
        let flags: Vec<_> = read.replica.iter().map(|it| (it.needs_no_leader(), it.keeps_data())).collect();
        assert_eq!(flags, [(true, false), (false, true), (false, false)]);
        assert_eq!(methods(&json!({})).replica, [Method::basebackup()]);
    }

    #[test]
    fn reports_recovery_settings_that_cannot_apply() {
        let problems = |conf: Value| {
            methods(&json!({"bootstrap": {"method": "m", "m": {"command": "x", "recovery_conf": conf}}}))
                .problems()
        };
        assert_eq!(
            problems(json!({"recovery_target_xid": 7, "recovery_target_time": "", "standby_mode": "on"})),
            [""; 0]
        );
        for (conf, expected) in [
            (json!({"recovery_target_action": "pause"}), "only promote"),
            (json!({"recovery_target_xid": 7, "recovery_target": "immediate"}), "set only one"),
            (json!({"recovery_target_tme": "now"}), "is not a parameter"),
            (json!("restore_command = 'x'"), "expected a mapping"),
        ] {
            assert!(problems(conf)[0].contains(expected), "{expected}");
        }
    }
}
