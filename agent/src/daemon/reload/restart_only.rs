//! Separates the settings that a reload applies from those that need a restart of the agent.

use crate::config::{Login, Section, Settings, changed};
use serde_json::Value;

/// Keys that a reload passes to PostgreSQL. Each may also have the suffix `_primary` or `_replica`.
const POSTGRES_KEYS: &[&str] = &[
    "postgresql.parameters",
    "postgresql.pg_hba",
    "postgresql.pg_ident",
    "bootstrap.dcs.postgresql.parameters",
    "bootstrap.dcs.postgresql.pg_hba",
    "bootstrap.dcs.postgresql.pg_ident",
];

/// Keys that a reload applies to the agent, except for [`RESTART_KEYS`]. Keep these lists consistent with
/// [`keep_restart_only`], which determines the actual behavior.
const AGENT_KEYS: &[&str] = &[
    "bootstrap",
    "ctl",
    "log",
    "primacy",
    "proxy",
    "restapi",
    "tags",
    "postgresql.authentication",
    "postgresql.basebackup",
    "postgresql.before_stop",
    "postgresql.callbacks",
    "postgresql.krbsrvname",
    "postgresql.pg_ctl_timeout",
    "postgresql.pgpass",
    "postgresql.pre_promote",
    "postgresql.proxy_address",
    "postgresql.recovery_conf",
    "postgresql.rewind",
    "postgresql.use_pg_rewind",
];

/// Exceptions to [`AGENT_KEYS`]: the listening socket stays open, and a role with a new name must be created first.
const RESTART_KEYS: &[&str] = &[
    "primacy.run_dir",
    "primacy.etcd",
    "primacy.witness",
    "restapi.listen",
    "restapi.connect_address",
    "restapi.request_queue_size",
    "postgresql.authentication.superuser.username",
    "postgresql.authentication.replication.username",
    "postgresql.authentication.rewind.username",
];

/// Returns `new`, with every setting that cannot change at run time taken from `running`.
pub(super) fn keep_restart_only(new: &Settings, running: &Settings) -> Settings {
    let mut settings = new.clone();
    settings.scope.clone_from(&running.scope);
    settings.name = running.name.clone();
    settings.prefix.clone_from(&running.prefix);
    settings.store = running.store.clone();
    settings.witness = running.witness;
    settings.rest.listen = running.rest.listen.clone();
    settings.rest.connect = running.rest.connect.clone();
    settings.rest.backlog = running.rest.backlog;
    // A reload does not change `paused`: the node learns of maintenance mode through a command.
    (settings.core.me, settings.core.machine, settings.core.paused) =
        (running.core.me.clone(), running.core.machine, running.core.paused);
    // The watchdog device cannot change at run time, but its timeout follows the new lease duration.
    (settings.watchdog, settings.watchdog_policy) = (running.watchdog.clone(), running.watchdog_policy);
    if let Some(watchdog) = &mut settings.watchdog {
        (watchdog.authority, watchdog.beyond) = (new.core.lease_duration().0, new.core.stop_budget.0);
    }

    let (postgres, old) = (&mut settings.postgres, &running.postgres);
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
    let text = |settings: &Settings| {
        format!("{:?}", Settings { dynamic: Section::new(), ignored: Vec::new(), ..settings.clone() })
    };
    // The debug output omits passwords, so the sections that contain them are also compared directly.
    text(a) == text(b) && a.store == b.store && a.rest == b.rest && a.postgres == b.postgres
}

/// Whether `new` differs from `initial`, with which the agent started, in a setting that needs a restart.
pub(super) fn needs_restart(new: &Settings, initial: &Settings) -> bool {
    let mut reloaded = keep_restart_only(new, initial);
    reloaded.core.paused = new.core.paused;
    !are_equivalent(&reloaded, new)
}

/// The changed keys that a reload applies to the agent.
pub(super) fn applied_keys(before: &Value, after: &Value) -> Vec<String> {
    changed(before, after).into_iter().filter(|key| is_agent_key(key) && !is_postgres_key(key)).collect()
}

/// The changed keys that need a restart of the agent.
pub(super) fn restart_keys(before: &Value, after: &Value) -> Vec<String> {
    changed(before, after).into_iter().filter(|key| !is_agent_key(key) && !is_postgres_key(key)).collect()
}

fn is_agent_key(key: &str) -> bool {
    is_within(AGENT_KEYS, key) && !is_within(RESTART_KEYS, key)
}

fn is_postgres_key(key: &str) -> bool {
    is_within(POSTGRES_KEYS, &key.replace("_primary", "").replace("_replica", ""))
}

/// Whether `key` is one of `sections` or lies below one of them.
fn is_within(sections: &[&str], key: &str) -> bool {
    let mut suffixes = sections.iter().filter_map(|section| key.strip_prefix(section));
    suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{document, patch};

    /// A configuration with `change` merged into it.
    fn config(change: &str) -> (Settings, Value) {
        let section =
            |text| serde_json::from_value::<Section>(document(text).expect("YAML")).expect("a mapping");
        let mut all = section(
            "{scope: x, name: a, restapi: {listen: '127.0.0.1:8008'}, etcd3: {host: 127.0.0.1}, watchdog: {mode: automatic}, \
             postgresql: {listen: '127.0.0.1:5432', data_dir: /data, authentication: {replication: {username: r, password: r}}}}",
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

    #[test]
    fn other_settings_apply_without_a_restart() {
        let (running, before) = config("{}");
        for (change, is_agents) in [
            ("{bootstrap: {dcs: {ttl: 9}}}", true),
            ("{bootstrap: {dcs: {synchronous_mode: quorum}}}", true),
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
