//! The `standby_cluster` section of the dynamic configuration.

use super::address::Address;
use super::errors::Errors;
use super::known::STANDBY_CLUSTER as KEYS;
use super::postgres::Postgres;
use serde_json::Value;

const PATH: &str = "bootstrap.dcs.standby_cluster";
const RETRY_INTERVAL: &str = "wal_retrieve_retry_interval";

/// The upstream of a standby cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StandbyCluster {
    /// The servers to stream from; none if the WAL comes only from an archive. Among several, the primary is used.
    pub hosts: Vec<Address>,
    /// An existing replication slot on those servers.
    pub slot: Option<String>,
    /// The names of the methods that create the first data directory.
    pub methods: Vec<String>,
    /// The standby leader's `restore_command`.
    pub restore_command: Option<String>,
    /// The standby leader's `archive_cleanup_command`.
    pub cleanup_command: Option<String>,
    /// The `recovery_min_apply_delay` of all members.
    pub apply_delay: Option<String>,
}

impl StandbyCluster {
    /// Parses the section. `None` describes a primary cluster.
    ///
    /// # Errors
    /// Names the invalid key. A section that names no upstream but has an unknown key is invalid, because a misspelled `host`
    /// would otherwise create or promote a writable cluster.
    pub fn parse(section: &Value) -> Result<Option<StandbyCluster>, String> {
        let keys = match section {
            Value::Null | Value::Bool(false) => return Ok(None),
            Value::Object(keys) => keys,
            _ => return Err(format!("{PATH}: expected a mapping with host, port or restore_command")),
        };
        let hosts = hosts(section)?;
        let restore_command = text(section, "restore_command")?;
        if hosts.is_empty() && restore_command.is_none() {
            return match keys.iter().find(|(key, value)| !KEYS.contains(&key.as_str()) && !value.is_null()) {
                Some((key, _)) => Err(format!(
                    "{PATH}.{key}: unknown key, and neither host, port nor restore_command is set; correct it, or remove \
                     the section for a writable cluster"
                )),
                None => Ok(None),
            };
        }
        let slot = text(section, "primary_slot_name")?;
        // As in Patroni, the name of a member is accepted for that member's slot.
        let slot = slot.map(|name| primacy_postgres::slot_name(&name));
        Ok(Some(StandbyCluster {
            hosts,
            slot,
            methods: list(section, "create_replica_methods")?,
            restore_command,
            cleanup_command: text(section, "archive_cleanup_command")?,
            apply_delay: text(section, "recovery_min_apply_delay")?,
        }))
    }

    /// The upstream, for messages.
    pub fn describe(&self) -> String {
        let hosts: Vec<_> = self.hosts.iter().map(ToString::to_string).collect();
        if hosts.is_empty() { "the archive".to_owned() } else { hosts.join(", ") }
    }
}

/// Reads the section, and adds its recovery parameters to those of the roles.
pub(super) fn config(
    section: &Value,
    postgres: &mut Postgres,
    errors: &mut Errors,
) -> Option<StandbyCluster> {
    let parsed = StandbyCluster::parse(section);
    let cluster = parsed.map_err(|error| errors.push(error)).ok()??;
    let leader = &mut postgres.standby_leader.parameters;
    if let Some(delay) = &cluster.apply_delay {
        // The leader passes WAL on before it replays it, so a delay on the leader alone would not survive a failover.
        for parameters in [&mut *leader, &mut postgres.replica.parameters] {
            parameters.insert("recovery_min_apply_delay".to_owned(), delay.clone());
        }
    }
    leader.extend(
        cluster.cleanup_command.clone().map(|command| ("archive_cleanup_command".to_owned(), command)),
    );
    if cluster.hosts.is_empty() && !postgres.parameters.contains_key(RETRY_INTERVAL) {
        // The agent's default for standbys would query the archive ten times a second, indefinitely.
        leader.entry(RETRY_INTERVAL.to_owned()).or_insert("1s".to_owned());
    }
    Some(cluster)
}

fn scalar(key: &str, value: &Value) -> Result<Option<String>, String> {
    match value {
        Value::Null => Ok(None),
        Value::String(text) if text.contains('\0') => Err(format!("{PATH}.{key}: remove the NUL character")),
        Value::String(text) => Ok(Some(text.clone()).filter(|text| !text.trim().is_empty())),
        Value::Number(_) | Value::Bool(_) => Ok(Some(value.to_string())),
        Value::Array(_) | Value::Object(_) => Err(format!("{PATH}.{key}: expected a single value")),
    }
}

fn text(section: &Value, key: &str) -> Result<Option<String>, String> {
    scalar(key, &section[key])
}

/// A list, or one comma-separated string.
fn list(section: &Value, key: &str) -> Result<Vec<String>, String> {
    let values = section[key].as_array().map_or(std::slice::from_ref(&section[key]), Vec::as_slice);
    let texts = values.iter().map(|value| scalar(key, value)).collect::<Result<Vec<_>, _>>()?;
    let items = texts.iter().flatten().flat_map(|text| text.split(',')).map(str::trim);
    Ok(items.filter(|item| !item.is_empty()).map(str::to_owned).collect())
}

/// Pairs hosts and ports as libpq does: one port for all hosts, or one for each.
fn hosts(section: &Value) -> Result<Vec<Address>, String> {
    let parse = |port: &String| {
        let number = port.parse::<u16>().ok().filter(|number| *number > 0);
        number.ok_or_else(|| format!("{PATH}.port: expected a number from 1 to 65535, found {port:?}"))
    };
    let ports = list(section, "port")?.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let mut hosts = list(section, "host")?;
    if hosts.is_empty() && !ports.is_empty() {
        hosts.push("localhost".to_owned());
    }
    if ports.len() > 1 && ports.len() != hosts.len() {
        return Err(format!(
            "{PATH}.port: give one port for all hosts, or one for each of the {}",
            hosts.len()
        ));
    }
    let address = |(at, host): (usize, String)| {
        if host.matches(':').count() == 1 || host.contains(char::is_whitespace) {
            return Err(format!(
                "{PATH}.host: expected host names separated by commas, found {host:?}; set the port in port"
            ));
        }
        let port = ports.get(at).or(ports.first()).copied().unwrap_or(5432);
        Ok(Address { host: host.trim_matches(['[', ']']).to_owned(), port })
    };
    hosts.into_iter().enumerate().map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::StandbyCluster;
    use serde_json::{Value, json};

    fn upstream(section: &Value) -> Result<Option<String>, String> {
        StandbyCluster::parse(section).map(|cluster| cluster.as_ref().map(StandbyCluster::describe))
    }

    #[test]
    fn pairs_hosts_with_ports() {
        for (section, expected) in [
            (json!({"host": "a"}), "a:5432"),
            (json!({"port": 6000}), "localhost:6000"),
            (json!({"host": "a, fd00::1", "port": "6000"}), "a:6000, [fd00::1]:6000"),
            (json!({"host": ["a", "b"], "port": "1,2"}), "a:1, b:2"),
            (json!({"host": "", "port": null, "restore_command": "x %f %p"}), "the archive"),
        ] {
            assert_eq!(upstream(&section), Ok(Some(expected.to_owned())));
        }
    }

    #[test]
    fn section_without_an_upstream_is_a_primary_cluster() {
        for section in [json!(null), json!({}), json!({"host": "", "create_replica_methods": ["basebackup"]})]
        {
            assert_eq!(upstream(&section), Ok(None));
        }
    }

    #[test]
    fn mistakes_never_yield_a_primary_cluster() {
        for (section, key) in [
            (json!({"hots": "a"}), ".hots: unknown key"),
            (json!({"host": "a:5432"}), ".host: "),
            (json!({"host": "a", "port": "x"}), ".port: "),
            (json!({"host": "a", "port": "1,2"}), ".port: "),
            (json!({"restore_command": ["x"]}), ".restore_command: "),
            (json!("a"), "standby_cluster: expected a mapping"),
        ] {
            assert!(upstream(&section).is_err_and(|error| error.contains(key)), "{section}");
        }
    }
}
