//! Finds the PostgreSQL parameters with which a commit is acknowledged before a standby has it on disk.

use primacy_config::keys::{File, Parameters};

/// The values with which `synchronous_commit` and `fsync` protect a commit.
const SAFE: [&str; 5] = ["on", "true", "yes", "1", "remote_apply"];

/// Describes each such parameter of a member that can be promoted. Messages call its file `origin`.
pub(super) fn lowered(file: &File, origin: &str) -> Vec<String> {
    let (own, all) = (&file.postgresql, &file.bootstrap.dcs.postgresql);
    let general = ("parameters", &own.parameters, &all.parameters);
    let primary = ("parameters_primary", &own.parameters_primary, &all.parameters_primary);
    let replica = ("parameters_replica", &own.parameters_replica, &all.parameters_replica);
    let describe = |(name, role)| {
        // As in the agent, a role's section overrides the general one, and in each the member's value overrides the cluster's.
        let (place, section, value) = [role, general].into_iter().find_map(|(section, own, all)| {
            let mut places = [(origin, own), ("the dynamic configuration", all)].into_iter();
            let (place, value) = places.find_map(|(place, given)| Some((place, entry(given, name)?)))?;
            Some((place, section, value.as_deref()?))
        })?;
        let is_safe = SAFE.iter().any(|safe| value.eq_ignore_ascii_case(safe));
        (!is_safe).then(|| format!("postgresql.{section}.{name} is {value:?} in {place}"))
    };
    let parameters = [("synchronous_commit", primary), ("fsync", primary), ("fsync", replica)];
    parameters.into_iter().filter_map(describe).collect()
}

/// PostgreSQL ignores the case of names. An entry without a value removes the cluster's.
fn entry<'a>(parameters: &'a Parameters, name: &str) -> Option<&'a Option<String>> {
    parameters.iter().rfind(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}
