//! The settings for replication slots.

use super::errors::Errors;
use super::keys::Dcs;
use super::postgres::Postgres;
use super::time::{DURATION_SYNTAX, parse_duration};
use primacy_core::Span;
use primacy_core::policy::slots::logical::Decoding;
use primacy_core::policy::slots::unknown::SlotPattern;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The slots to keep in addition to those of the present members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slots {
    /// How long a member's slot is kept after the member was last seen.
    pub member_ttl: Span,
    /// Members stream without slots: `use_slots` is off, and no other setting needs them.
    pub no_member_slots: bool,
    /// The names of the permanent physical slots, except in a standby cluster.
    pub permanent: BTreeSet<String>,
    /// The names of the permanent physical slots in a standby cluster.
    pub permanent_in_standby_cluster: BTreeSet<String>,
    /// The permanent logical slots, by name.
    pub logical: BTreeMap<String, Decoding>,
    /// The entries of `ignore_slots`.
    pub ignored: Vec<SlotPattern>,
    /// `manage_synchronized_standby_slots`, if it is set.
    pub manages_synchronized: Option<bool>,
    /// Settings that are accepted, but do not have the effect that the user may expect.
    pub warnings: Vec<String>,
}

/// Reads the slot settings of the dynamic configuration. Logical slots make `logical` the default `wal_level` in `postgres`.
/// `use_slots` is added to `ignored` if it has no effect.
pub(super) fn config(
    given: &Dcs,
    synchronous: bool,
    postgres: &mut Postgres,
    ignored: &mut Vec<String>,
    errors: &mut Errors,
) -> Slots {
    let mut slots = Slots { member_ttl: member_ttl(given.member_slots_ttl(), errors), ..Slots::default() };
    slots.manages_synchronized = given.manage_synchronized_standby_slots;
    // `permanent_slots` and `permanent_replication_slots` are Patroni's older names for `slots`.
    let permanent =
        given.slots.iter().chain(&given.permanent_slots).chain(&given.permanent_replication_slots);
    for (name, given) in permanent {
        if let Err(problem) = add_permanent(&mut slots, name, given) {
            let message = format!("bootstrap.dcs.slots.{name}: {problem}");
            // Older agents accepted any logical slot, so a stored configuration may have a malformed one.
            if given["type"] == "logical" || given["plugin"].is_string() {
                slots.warnings.push(message);
            } else {
                errors.push(message);
            }
        }
    }
    slots.ignored = patterns(&given.ignore_slots).unwrap_or_else(|problem| {
        // Without any entry no unknown slot is dropped, which is safe.
        slots.warnings.push(format!("bootstrap.dcs.ignore_slots: {problem}; no unknown slot is dropped"));
        Vec::new()
    });
    if !given.postgresql.use_slots() {
        slots.no_member_slots = !synchronous && slots.logical.is_empty();
        if !slots.no_member_slots {
            ignored.push("bootstrap.dcs.postgresql.use_slots".to_owned());
        }
    }
    if let Some(name) = slots.logical.keys().next() {
        let level = postgres.parameters.entry("wal_level".to_owned()).or_insert_with(|| "logical".to_owned());
        if !level.eq_ignore_ascii_case("logical") {
            slots.warnings.push(format!(
                "bootstrap.dcs.slots.{name}: a logical slot needs wal_level: logical, but postgresql.parameters has {level}"
            ));
        }
    }
    slots
}

fn add_permanent(slots: &mut Slots, name: &str, given: &Value) -> Result<(), &'static str> {
    let of = |key: &str| given.get(key).and_then(text).filter(|text| !text.is_empty());
    let is_empty = given.is_null() || given == 0 || given.as_object().is_some_and(Map::is_empty);
    let implied = if of("plugin").is_some() && of("database").is_some() { "logical" } else { "physical" };
    match of("type").as_deref().unwrap_or(implied) {
        _ if !is_slot_name(name) => return Err("a slot name must be 1 to 63 characters of a-z, 0-9 and _"),
        "logical" => {
            let (database, plugin) = of("database").zip(of("plugin")).ok_or(
                "a logical slot needs database and plugin, such as database: postgres and plugin: pgoutput",
            )?;
            slots.logical.insert(name.to_owned(), Decoding { database, plugin });
        }
        "physical" if is_empty || given.is_object() => {
            if of("cluster_type").as_deref() != Some("standby") {
                slots.permanent.insert(name.to_owned());
            }
            if of("cluster_type").as_deref() != Some("primary") {
                slots.permanent_in_standby_cluster.insert(name.to_owned());
            }
        }
        _ => return Err("expected no value, type: physical or type: logical"),
    }
    Ok(())
}

/// A string, or a name that YAML has read as a number.
fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned).or_else(|| value.as_number().map(ToString::to_string))
}

fn patterns(given: &Value) -> Result<Vec<SlotPattern>, String> {
    const EXPECTED: &str = "expected a list of mappings with name, type, database or plugin";
    let pattern = |entry: &Value| {
        let mut pattern = SlotPattern::default();
        for (key, value) in entry.as_object().ok_or(EXPECTED)?.iter().filter(|(_, value)| !value.is_null()) {
            match (key.as_str(), text(value).ok_or(EXPECTED)?) {
                ("name", name) => pattern.name = Some(name),
                ("database", database) => pattern.database = Some(database),
                ("plugin", plugin) => pattern.plugin = Some(plugin),
                ("type", kind) if kind == "logical" || kind == "physical" => {
                    pattern.logical = Some(kind == "logical")
                }
                (key, value) => return Err(format!("{EXPECTED}, found {key}: {value}")),
            }
        }
        Ok(pattern)
    };
    match given {
        Value::Null => Ok(Vec::new()),
        Value::Array(entries) => entries.iter().map(pattern).collect(),
        // Some deployment tools write it like `slots`.
        Value::Object(entries) if entries.values().all(Value::is_object) => {
            let named = |(name, entry): (&String, &Value)| {
                pattern(entry).map(|pattern| SlotPattern { name: Some(name.clone()), ..pattern })
            };
            entries.iter().map(named).collect()
        }
        _ => Err(EXPECTED.to_owned()),
    }
}

fn is_slot_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

fn member_ttl(text: &str, errors: &mut Errors) -> Span {
    let ttl = parse_duration(text).unwrap_or_else(|| {
        errors.push(format!("bootstrap.dcs.member_slots_ttl: expected {DURATION_SYNTAX}, found {text:?}"));
        Duration::ZERO
    });
    Span::secs(ttl.as_secs())
}

#[cfg(test)]
mod tests {
    use crate::settings::Settings;

    fn parse(dcs: &str) -> Result<Settings, String> {
        let file = format!(
            "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, \
             postgresql: {{listen: localhost, data_dir: /srv/pg}}, bootstrap: {{dcs: {{{dcs}}}}}}}"
        );
        Settings::parse(&file).map_err(|invalid| invalid.to_string())
    }

    const CDC: &str = "slots: {cdc: {database: 2024, plugin: pgoutput}}";

    #[test]
    fn reads_all_permanent_slot_forms() {
        let given = "slots: {a: null, b: 0, c: {}, d: {type: physical}, e: {type: physical, cluster_type: primary}, \
                     f: {type: physical, cluster_type: standby}, g: {database: x, plugin: pgoutput}}";
        let slots = parse(given).unwrap().slots;
        assert!(slots.permanent.iter().eq(["a", "b", "c", "d", "e"]));
        assert!(slots.permanent_in_standby_cluster.iter().eq(["a", "b", "c", "d", "f"]));
        assert!(slots.logical.keys().eq(["g"]));
        let errors = parse("slots: {A: null, b: x, c: {type: z}, d: 5}").unwrap_err();
        assert_eq!(errors.lines().count(), 4, "{errors}");
        let warnings = parse("slots: {e: {type: logical}}").unwrap().warnings;
        assert!(warnings[0].contains("slots.e: a logical slot needs database and plugin"), "{warnings:?}");
    }

    #[test]
    fn logical_slot_sets_the_default_wal_level() {
        let settings = parse(CDC).unwrap();
        assert_eq!(settings.slots.logical["cdc"].database, "2024");
        assert_eq!(
            (settings.postgres.parameters["wal_level"].as_str(), settings.warnings.len()),
            ("logical", 0)
        );
        let settings = parse(&format!("{CDC}, postgresql: {{parameters: {{wal_level: replica}}}}")).unwrap();
        assert_eq!(settings.postgres.parameters["wal_level"], "replica");
        assert!(settings.warnings[0].contains("needs wal_level: logical"));
    }

    #[test]
    fn use_slots_yields_to_settings_that_need_member_slots() {
        let outcome = |more: &str| {
            let settings = parse(&format!("postgresql: {{use_slots: false}}, {more}")).unwrap();
            (settings.slots.no_member_slots, settings.ignored.len())
        };
        let with_cdc = format!("synchronous_mode: off, {CDC}");
        let outcomes = ["synchronous_mode: off", &with_cdc, "synchronous_mode: quorum"].map(outcome);
        assert_eq!(outcomes, [(true, 0), (false, 1), (false, 1)]);
    }

    #[test]
    fn malformed_ignore_slots_drops_nothing() {
        let outcome = |list: &str| {
            let settings = parse(&format!("ignore_slots: {list}")).unwrap();
            (settings.slots.ignored.len(), settings.warnings.len())
        };
        assert_eq!(outcome("[{name: a}, {type: logical, plugin: pgoutput}]"), (2, 0));
        assert_eq!(outcome("{a: {type: physical}}"), (1, 0));
        assert_eq!(["[{name: a}, {nmae: b}]", "[a]", "{name: a}", "[{type: x}]"].map(outcome), [(0, 1); 4]);
    }
}
