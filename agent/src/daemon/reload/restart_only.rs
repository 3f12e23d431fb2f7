//! Separates the settings that a reload applies from those that need a restart of the agent.

use primacy_config::known::{Reload, reload_of};
use primacy_member::settings::{Login, Section, Settings, changed};
use serde_json::Value;

/// Returns `new`, with every setting that cannot change at run time taken from `running`.
pub(super) fn keep_restart_only(new: &Settings, running: &Settings) -> Settings {
    let mut settings = new.clone();
    settings.scope.clone_from(&running.scope);
    settings.name = running.name.clone();
    settings.prefix.clone_from(&running.prefix);
    settings.store = running.store.reloaded(&new.store);
    settings.witness = running.witness;
    settings.rest.listen = running.rest.listen.clone();
    settings.rest.connect = running.rest.connect.clone();
    settings.rest.backlog = running.rest.backlog;
    // A reload does not change `paused`: the node learns of maintenance mode through a command.
    settings.core.me = running.core.me.clone();
    settings.core.timelines_to_skip = running.core.timelines_to_skip;
    settings.core.machine = running.core.machine;
    settings.core.paused = running.core.paused;
    // The watchdog device cannot change at run time, but its timeout follows the new lease duration.
    settings.watchdog = running.watchdog.clone();
    settings.watchdog_policy = running.watchdog_policy;
    if let Some(watchdog) = &mut settings.watchdog {
        watchdog.authority = new.core.lease_duration().0;
        watchdog.beyond = new.core.stop_budget.0;
    }

    let postgres = &mut settings.postgres;
    let old = &running.postgres;
    postgres.listen_addresses.clone_from(&old.listen_addresses);
    postgres.connect = old.connect.clone();
    postgres.port = old.port;
    postgres.data_dir.clone_from(&old.data_dir);
    postgres.run_dir.clone_from(&old.run_dir);
    postgres.bin_dir.clone_from(&old.bin_dir);
    postgres.programs.names.clone_from(&old.programs.names);
    postgres.database.clone_from(&old.database);
    postgres.former_conf.clone_from(&old.former_conf);
    postgres.custom_conf.clone_from(&old.custom_conf);
    keep_if_renamed(&mut postgres.superuser, &old.superuser);
    keep_if_renamed(&mut postgres.replication, &old.replication);
    keep_if_renamed(&mut postgres.rewind, &old.rewind);
    settings
}

/// Keeps the running login if the role's name has changed. The new role's password must not be applied to the
/// role that is still in use.
fn keep_if_renamed(new: &mut Login, running: &Login) {
    if new.username != running.username {
        new.clone_from(running);
    }
}

/// Whether two configurations result in the same settings, however they are written.
pub(super) fn are_equivalent(a: &Settings, b: &Settings) -> bool {
    let effective = |it: &Settings| Settings { dynamic: Section::new(), ignored: Vec::new(), ..it.clone() };
    effective(a) == effective(b)
}

/// Whether `new` differs from `initial`, with which the agent started, in a setting that needs a restart.
pub(super) fn needs_restart(new: &Settings, initial: &Settings) -> bool {
    let mut reloaded = keep_restart_only(new, initial);
    reloaded.core.paused = new.core.paused;
    !are_equivalent(&reloaded, new)
}

/// The changed keys that a reload applies to the agent.
pub(super) fn applied_keys(before: &Value, after: &Value) -> Vec<String> {
    changed(before, after).into_iter().filter(|key| reload_of(key) == Reload::Agent).collect()
}

/// The changed keys that need a restart of the agent.
pub(super) fn restart_keys(before: &Value, after: &Value) -> Vec<String> {
    changed(before, after).into_iter().filter(|key| reload_of(key) == Reload::Restart).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::settings::{document, patch};

    /// A configuration with `change` merged into it.
    fn config(change: &str) -> (Settings, Value) {
        let section =
            |text| serde_json::from_value::<Section>(document(text).expect("YAML")).expect("a mapping");
        let mut all = section(
            "{scope: x, name: a, restapi: {listen: '127.0.0.1:8008'}, etcd3: {host: 127.0.0.1}, watchdog: \
             {mode: automatic}, postgresql: {listen: '127.0.0.1:5432', data_dir: /data, authentication: \
             {replication: {username: r, password: r}}}}",
        );
        patch(&mut all, section(change));
        Settings::read(&Value::Object(all).to_string(), None, std::iter::empty()).expect(change)
    }

    #[test]
    fn restart_only_settings_are_kept_and_named() {
        let (running, before) = config("{}");
        for (change, key) in [
            ("{name: b}", "name"),
            ("{scope: y2}", "scope"),
            ("{namespace: other}", "namespace"),
            ("{etcd3: {host: 127.0.0.2}}", "etcd3.host"),
            ("{restapi: {listen: '127.0.0.1:8009'}}", "restapi.listen"),
            ("{watchdog: {mode: required}}", "watchdog.mode"),
            ("{postgresql: {listen: '127.0.0.2:5433'}}", "postgresql.listen"),
            ("{postgresql: {data_dir: /other}}", "postgresql.data_dir"),
            ("{postgresql: {bin_dir: /other}}", "postgresql.bin_dir"),
            ("{postgresql: {database: other}}", "postgresql.database"),
            (
                "{postgresql: {authentication: {replication: {username: s}}}}",
                "postgresql.authentication.replication.username",
            ),
        ] {
            let (new, after) = config(change);
            assert!(are_equivalent(&keep_restart_only(&new, &running), &running), "{key}");
            assert!(needs_restart(&new, &running), "{key}");
            assert_eq!(
                (restart_keys(&before, &after), applied_keys(&before, &after)),
                (vec![key.to_owned()], vec![])
            );
        }
    }

    /// A configuration with all optional sections that suit the store of the key at `path`.
    fn with_sections_for(path: &str) -> (Settings, Value) {
        config(match path.split('.').next() {
            Some("consul") => "{etcd3: null, consul: {host: a, register_service: true}}",
            Some("zookeeper") => "{etcd3: null, zookeeper: {hosts: a}}",
            Some("kubernetes") => "{etcd3: null, kubernetes: {labels: {a: b}}}",
            _ if path.starts_with("bootstrap.dcs.primacy.backup.") => {
                "{bootstrap: {dcs: {primacy: {backup: {repository: 's3://b', s3_endpoint: a}}}}}"
            }
            _ => "{log: {dir: /log}, primacy: {etcd: {data_dir: /etcd}, tls: {dir: /tls}}}",
        })
    }

    /// Such a configuration, in which the key at `path` has the YAML `value`.
    fn with_key(path: &str, value: &str) -> Option<Settings> {
        let (_, Value::Object(mut all)) = with_sections_for(path) else { return None };
        let change = path.rsplit('.').fold(value.to_owned(), |value, name| format!("{{'{name}': {value}}}"));
        patch(&mut all, serde_json::from_value(document(&change).expect("YAML")).expect("a mapping"));
        Settings::parse(&Value::Object(all).to_string()).ok().filter(|it| it.warnings.is_empty())
    }

    #[test]
    fn declared_defaults_are_those_in_effect() {
        for key in primacy_config::known::all() {
            let Some(default) = &key.default else { continue };
            let [mut set, unset] =
                [default, "null"].map(|value| with_key(&key.path(), value).expect(key.name));
            // The agent may shorten only the default.
            set.has_suspend_timeout = false;
            assert!(are_equivalent(&set, &unset), "{}", key.path());
        }
    }

    #[test]
    fn declared_reload_classes_are_those_in_effect() {
        let mut wrong = Vec::new();
        for key in primacy_config::known::all().filter(|key| key.is_setting()) {
            let (running, _) = with_sections_for(&key.path());
            let values = ["9", "true", "false", "/x", "127.0.0.9", "[x]", "{x: z}"].into_iter();
            let new = values
                .filter_map(|value| with_key(&key.path(), value))
                .find(|new| !are_equivalent(new, &running));
            if new.is_some_and(|new| needs_restart(&new, &running) != (key.reload == Reload::Restart)) {
                wrong.push(key.path());
            }
        }
        assert_eq!(wrong, [""; 0]);
    }

    #[test]
    fn other_settings_apply_without_a_restart() {
        let (running, before) = config("{}");
        for (change, is_agents) in [
            ("{bootstrap: {dcs: {ttl: 9}}}", true),
            ("{bootstrap: {dcs: {synchronous_mode: off}}}", true),
            ("{bootstrap: {dcs: {pause: true}}}", true),
            ("{tags: {nofailover: true}}", true),
            ("{log: {level: DEBUG, type: json}}", true),
            ("{restapi: {authentication: {username: u, password: p}}}", true),
            ("{postgresql: {callbacks: {on_start: /bin/true}}}", true),
            ("{postgresql: {authentication: {replication: {password: new}}}}", true),
            ("{postgresql: {parameters: {work_mem: 2MB, restore_command: x}}}", false),
            ("{postgresql: {parameters_primary: {work_mem: 1MB}, pg_ident_replica: [x]}}", false),
        ] {
            let (new, after) = config(change);
            assert!(!are_equivalent(&new, &running) && !needs_restart(&new, &running), "{change}");
            assert_eq!(restart_keys(&before, &after), [""; 0], "{change}");
            assert_eq!(!applied_keys(&before, &after).is_empty(), is_agents, "{change}");
        }
    }
}
