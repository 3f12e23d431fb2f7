//! Converts a Stolon cluster specification to a member's configuration.

use anyhow::{Context as _, bail, ensure};
use jiff::SignedDuration;
use primacy_member::settings::Section;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The entries of `pgParameters` that a keeper overrides, and which therefore have never applied.
const OVERRIDDEN: [&str; 8] = [
    "hot_standby",
    "listen_addresses",
    "max_replication_slots",
    "max_wal_senders",
    "port",
    "synchronous_standby_names",
    "unix_socket_directories",
    "wal_keep_segments",
];

/// A member's configuration, without passwords.
pub(super) struct Conversion {
    /// The configuration.
    pub document: Section,
    /// One line for each key of the specification that has no equivalent.
    pub dropped: Vec<String>,
}

/// The settings that a keeper takes from its command line, as far as its directory shows them.
pub(super) struct Keeper {
    uid: Option<String>,
    data_dir: String,
    /// The superuser and the replication role, each with its authentication method.
    roles: [(String, String); 2],
}

impl Keeper {
    /// Reads the keeper's `--data-dir`. Without one, the values are examples for the operator to correct.
    pub(super) fn read(dir: Option<&Path>) -> anyhow::Result<Keeper> {
        let mut roles = ["stolon", "repluser"].map(|name| (name.to_owned(), "md5".to_owned()));
        let Some(dir) = dir else {
            return Ok(Keeper { uid: None, data_dir: "/var/lib/stolon/postgres".into(), roles });
        };
        let dir = std::path::absolute(dir)?;
        let read = |name: &str| {
            let path = dir.join(name);
            fs::read_to_string(&path).with_context(|| {
                format!("--keeper-dir must be the keeper's --data-dir: could not read {}", path.display())
            })
        };
        let state: Value = serde_json::from_str(&read("keeperstate")?).context("keeperstate is invalid")?;
        // A keeper begins pg_hba.conf with `local postgres SUPERUSER METHOD` and `local replication ROLE METHOD`.
        for (line, role) in read("postgres/pg_hba.conf")?.lines().zip(&mut roles) {
            if let ["local", _, name, method] = line.split_whitespace().collect::<Vec<_>>()[..] {
                *role = (name.to_owned(), method.to_owned());
            }
        }
        let data_dir = dir.join("postgres").to_string_lossy().into_owned();
        Ok(Keeper { uid: state["UID"].as_str().map(str::to_owned), data_dir, roles })
    }
}

/// The keys of a specification that have not been converted yet.
struct Spec(Section);

impl Spec {
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> anyhow::Result<Option<T>> {
        let value = self.0.shift_remove(key).unwrap_or_default();
        serde_json::from_value(value).with_context(|| format!("invalid value of {key}"))
    }

    /// A duration in Go's syntax, rounded up to whole seconds.
    fn seconds(&mut self, key: &str) -> anyhow::Result<Option<u64>> {
        let Some(text) = self.take::<String>(key)? else { return Ok(None) };
        let duration =
            text.parse::<SignedDuration>().ok().and_then(|it| std::time::Duration::try_from(it).ok());
        let duration =
            duration.with_context(|| format!("invalid value of {key}: expected a duration such as 20s"))?;
        Ok(Some(duration.as_secs() + u64::from(duration.subsec_nanos() > 0)))
    }
}

/// Converts the output of `stolonctl clusterdata read` or `stolonctl spec`. `name` and `address` are this host's, and
/// apply unless the input has the keeper's own.
pub(super) fn convert(input: &str, keeper: &Keeper, name: &str, address: &str) -> anyhow::Result<Conversion> {
    let input: Value = serde_json::from_str(input.trim_start_matches('\u{feff}'))?;
    let spec = if input.get("formatVersion").is_some() { &input["cluster"]["spec"] } else { &input };
    let mut spec = Spec(spec.as_object().context("there is no cluster specification in it")?.clone());
    ensure!(
        spec.take::<String>("role")?.is_none_or(|role| role != "standby"),
        "role: a standby cluster cannot be converted, and adopting it would promote it; create a new one with standby_cluster"
    );
    let mut dropped = Vec::new();
    let dcs = dynamic(&mut spec, &mut dropped)?;
    let initdb = initdb(&mut spec)?;
    let pg_hba = hba(&mut spec, keeper)?;
    let unconverted = spec.0.iter().filter(|(_, value)| !value.is_null());
    dropped.extend(unconverted.map(|(key, _)| format!("{key}: {}", reason(key))));

    let mut databases = input["dbs"].as_object().into_iter().flat_map(Section::values);
    let own = databases
        .find(|db| keeper.uid.is_some() && db["spec"]["keeperUID"].as_str() == keeper.uid.as_deref());
    let status = |key: &str| own.and_then(|db| db["status"][key].as_str());
    let address = status("listenAddress").unwrap_or(address);
    let port = status("port").unwrap_or("5432");
    let (address, any) =
        if address.contains(':') { (format!("[{address}]"), "[::]") } else { (address.into(), "0.0.0.0") };
    let name = keeper.uid.as_deref().unwrap_or(name);
    let forbids = |key: &str| input["keepers"][name]["status"][key] == false;
    let [superuser, replication] =
        keeper.roles.each_ref().map(|(name, _)| json!({"username": name, "password": null}));
    let document = json!({
        "scope": "main",
        "name": name,
        "restapi": {"listen": format!("{any}:8008"), "connect_address": format!("{address}:8008")},
        "etcd3": {},
        "bootstrap": {"dcs": dcs, "initdb": initdb},
        "postgresql": {
            "listen": format!("{any}:{port}"),
            "connect_address": format!("{address}:{port}"),
            "data_dir": keeper.data_dir,
            "authentication": {"superuser": superuser, "replication": replication},
            "pg_hba": pg_hba,
        },
        "tags": {"nofailover": forbids("canBeMaster"), "nosync": forbids("canBeSynchronousReplica")},
    });
    Ok(Conversion { document: document.as_object().cloned().unwrap_or_default(), dropped })
}

/// The value of `bootstrap.dcs`.
fn dynamic(spec: &mut Spec, dropped: &mut Vec<String>) -> anyhow::Result<Section> {
    let mut dcs = Section::new();
    let mut set = |key: &str, value: Option<Value>| dcs.extend(value.map(|value| (key.to_owned(), value)));
    set("ttl", spec.seconds("failInterval")?.map(|seconds| seconds.clamp(5, 3_600).into()));
    set("loop_wait", spec.seconds("sleepInterval")?.map(|seconds| seconds.max(1).into()));
    set(
        "member_slots_ttl",
        spec.seconds("deadKeeperRemovalInterval")?.map(|seconds| format!("{seconds}s").into()),
    );
    set("maximum_lag_on_failover", spec.take::<u64>("maxStandbyLag")?.map(Value::from));
    let least = spec.take::<u16>("minSynchronousStandbys")?.unwrap_or(1);
    let most = spec.take::<u16>("maxSynchronousStandbys")?.unwrap_or(1);
    if spec.take("synchronousReplication")? == Some(true) {
        // Stolon blocks commits below its minimum, which is strict mode with that count.
        set("synchronous_mode", Some(true.into()));
        set("synchronous_mode_strict", Some((least > 0).into()));
        set("synchronous_node_count", Some(if least > 0 { least } else { most.max(1) }.into()));
        if least > 0 && most > least {
            dropped.push(format!("maxSynchronousStandbys: commits always wait for the minimum of {least}"));
        }
    }
    let restarts = spec.take::<bool>("automaticPgRestart")?.filter(|automatic| *automatic);
    set("primacy", restarts.map(|automatic| json!({"automatic_restart": automatic})));
    let slots = spec.take::<Vec<String>>("additionalMasterReplicationSlots")?.unwrap_or_default();
    let slots: Section =
        slots.iter().map(|name| (format!("stolon_{name}"), json!({"type": "physical"}))).collect();
    set("slots", (!slots.is_empty()).then(|| slots.into()));
    let parameters = parameters(spec, dropped)?;
    let rewind = spec.take("usePgrewind")?.unwrap_or(false);
    set("postgresql", Some(json!({"use_pg_rewind": rewind, "parameters": parameters})));
    Ok(dcs)
}

fn parameters(spec: &mut Spec, dropped: &mut Vec<String>) -> anyhow::Result<BTreeMap<String, String>> {
    let mut parameters: BTreeMap<String, String> = spec.take("pgParameters")?.unwrap_or_default();
    for name in OVERRIDDEN.into_iter().filter(|name| parameters.remove(*name).is_some()) {
        dropped.push(format!("pgParameters.{name}: Stolon ignores it too"));
    }
    // A keeper raises any other level to `replica`.
    parameters.retain(|name, value| name != "wal_level" || value == "logical");
    let standbys = u32::from(spec.take::<u16>("maxStandbys")?.unwrap_or(20));
    let more_senders = u32::from(spec.take::<u16>("additionalWalSenders")?.unwrap_or(5));
    parameters.insert("max_replication_slots".to_owned(), standbys.to_string());
    parameters.insert("max_wal_senders".to_owned(), (standbys * 2 + 2 + more_senders).to_string());
    Ok(parameters)
}

/// The lines that a keeper writes. In strict mode it also admits the other members, which the agent does by itself.
fn hba(spec: &mut Spec, keeper: &Keeper) -> anyhow::Result<Vec<String>> {
    const ANYWHERE: [&str; 2] = ["0.0.0.0/0", "::0/0"];
    let [(superuser, superuser_method), (replication, replication_method)] = &keeper.roles;
    let mut lines = vec![
        format!("local postgres {superuser} {superuser_method}"),
        format!("local replication {replication} {replication_method}"),
    ];
    match spec.take::<String>("defaultSUReplAccessMode")?.as_deref() {
        None | Some("all") => {
            lines.extend(ANYWHERE.map(|from| format!("host all {superuser} {from} {superuser_method}")));
            lines.extend(
                ANYWHERE.map(|from| format!("host replication {replication} {from} {replication_method}")),
            );
        }
        Some("strict") => {}
        Some(other) => {
            bail!("invalid value of defaultSUReplAccessMode: expected all or strict, found {other:?}")
        }
    }
    let default = || ANYWHERE.map(|from| format!("host all all {from} md5")).to_vec();
    lines.extend(spec.take::<Vec<String>>("pgHBA")?.unwrap_or_else(default));
    Ok(lines)
}

fn initdb(spec: &mut Spec) -> anyhow::Result<Vec<Value>> {
    let new: Value = spec.take("newConfig")?.unwrap_or_default();
    let valued = ["locale", "encoding"].into_iter().filter_map(|key| Some(json!({key: new[key].as_str()?})));
    let checksums = new["dataChecksums"]
        .as_bool()
        .map(|on| json!(if on { "data-checksums" } else { "no-data-checksums" }));
    Ok(valued.chain(checksums).collect())
}

/// Why a key has no equivalent, or what to use instead.
fn reason(key: &str) -> &'static str {
    match key {
        "initMode" | "existingConfig" | "pitrConfig" | "mergePgParameters" => {
            "applies only when a cluster is created; `primacy adopt` takes the existing data"
        }
        "convergenceTimeout" | "initTimeout" | "syncTimeout" | "dbWaitReadyTimeout" => {
            "operations run for as long as they make progress; see primary_start_timeout"
        }
        "requestTimeout" => "request timeouts follow from ttl",
        "proxyCheckInterval" | "proxyTimeout" => {
            "`primacy proxy` learns of changes at once, and keeps serving without the store"
        }
        "maxStandbysPerSender" => "all standbys stream from the leader",
        "standbyConfig" => "not converted; configure standby_cluster instead",
        _ => "unknown key",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::settings::Settings;

    fn converted(input: &Value, keeper: &Keeper) -> (Settings, Vec<String>) {
        let input = format!("\u{feff}{input}\r\n");
        let Conversion { mut document, dropped } =
            convert(&input, keeper, "db1", "10.0.0.7").expect("converted");
        document["etcd3"] = json!({"hosts": "127.0.0.1:2379"});
        (Settings::parse(&Value::Object(document).to_string()).expect("valid"), dropped)
    }

    #[test]
    fn converts_cluster_data_and_names_the_remaining_keys() {
        let spec = json!({
            "failInterval": "1m0.5s", "maxStandbyLag": 5000, "synchronousReplication": true, "minSynchronousStandbys": 2,
            "maxSynchronousStandbys": 3, "maxStandbys": 4, "additionalWalSenders": null, "usePgrewind": true,
            "additionalMasterReplicationSlots": ["barman"], "initMode": "new", "proxyTimeout": "15s", "later": 1,
            "pgParameters": {"port": "1", "log_line_prefix": "%m 'x' "}, "defaultSUReplAccessMode": "strict", "pgHBA": [],
            "automaticPgRestart": true, "deadKeeperRemovalInterval": "48h0m0s", "newConfig": {"encoding": "UTF8", "dataChecksums": true},
        });
        let input = json!({
            "formatVersion": 1, "cluster": {"spec": spec}, "keepers": {"k1": {"status": {"canBeMaster": false}}},
            "dbs": {"9f": {"spec": {"keeperUID": "k1"}, "status": {"listenAddress": "fd00::1", "port": "5433"}}},
        });
        let keeper = Keeper { uid: Some("k1".into()), ..Keeper::read(None).expect("defaults") };
        let (settings, dropped) = converted(&input, &keeper);
        let core = &settings.core;
        let postgres = &settings.postgres;
        assert_eq!((core.ttl.0, core.lag_bytes_max, core.priority), (61_000_000, 5000, 0));
        assert_eq!((core.acks, core.strict, core.rewind), (2, primacy_core::Strict::On, true));
        assert_eq!((settings.name.as_str(), postgres.connect.to_string().as_str()), ("k1", "[fd00::1]:5433"));
        assert_eq!(
            ["log_line_prefix", "max_wal_senders"].map(|name| &postgres.parameters[name]),
            ["%m 'x' ", "15"]
        );
        assert_eq!(postgres.hba, ["local postgres stolon md5", "local replication repluser md5"]);
        assert!(settings.automatic_restart);
        assert!(settings.slots.permanent.iter().eq(["stolon_barman"]));
        assert_eq!(settings.bootstrap.initdb, ["encoding=UTF8", "data-checksums"]);
        let keys: Vec<_> = dropped.iter().filter_map(|line| line.split(':').next()).collect();
        assert_eq!(
            keys,
            ["maxSynchronousStandbys", "pgParameters.port", "initMode", "proxyTimeout", "later"]
        );
    }

    #[test]
    fn an_empty_specification_gets_stolons_defaults() {
        let (settings, dropped) = converted(&json!({"pgHBA": null}), &Keeper::read(None).expect("defaults"));
        assert_eq!((settings.core.acks, settings.core.rewind, dropped.len()), (1, false, 0));
        assert_eq!(settings.postgres.hba.last().map(String::as_str), Some("host all all ::0/0 md5"));
    }

    #[test]
    fn invalid_input_is_refused_by_key() {
        let keeper = Keeper::read(None).expect("defaults");
        for (input, message) in [
            (r#"{"role": "standby"}"#, "role: a standby cluster"),
            (r#"{"failInterval": "-1s"}"#, "failInterval"),
            (r#"{"maxStandbys": "many"}"#, "maxStandbys"),
            (r#"{"formatVersion": 1}"#, "no cluster specification"),
            ("{", "line 1"),
        ] {
            let error = convert(input, &keeper, "a", "b").err().expect(input);
            assert!(format!("{error:#}").contains(message), "{error:#}");
        }
    }
}
