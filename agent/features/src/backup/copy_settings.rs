//! The parameters of the server of a restored copy.

use primacy_member::settings::Settings;
use primacy_postgres::{Version, parameters_in};
use std::collections::BTreeMap;
use std::path::Path;

/// The files of a data directory that set parameters.
pub(super) const CONFIGURATION: [&str; 2] = ["postgresql.conf", "postgresql.auto.conf"];

/// The parameters that keep a copy from acting on anything else. Without hot standby, it is `ready` only
/// after its promotion. It keeps the WAL of its own timeline, which is archived if the copy is accepted. Its
/// socket is in the copy's directory, whose absolute path may be too long.
pub(super) const ISOLATION: &str = "\
listen_addresses = ''
unix_socket_directories = '..'
unix_socket_permissions = 0700
archive_mode = off
wal_keep_size = 1GB
hot_standby = off
autovacuum = off
max_worker_processes = 0
max_logical_replication_workers = 0
max_wal_senders = 0
huge_pages = off
lc_messages = C
log_timezone = UTC
recovery_target_action = promote
";

/// The parameters that a copy takes from the backup and the member, because its WAL or its schema can depend
/// on them. So do those of extensions.
const INHERITED: [&str; 9] = [
    "shared_preload_libraries",
    "dynamic_library_path",
    "extension_control_path",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_active_replication_origins",
    "track_commit_timestamp",
    "timezone",
];

/// Those that a copy of another major version still takes from the member. It may lack the other parameters,
/// and the libraries.
const LIMITS: [&str; 3] = ["max_locks_per_transaction", "max_prepared_transactions", "max_replication_slots"];

/// The parameters that the copy in `data` takes from its own files and from the member. This blocks.
///
/// A limit may have been raised or lowered after the backup, so the highest value is used. A library may no
/// longer be installed, so of other values the member's is used.
pub(super) fn inherited(settings: &Settings, data: &Path) -> BTreeMap<String, String> {
    let live = &settings.postgres.data_dir;
    let has_data = live.join("PG_VERSION").exists();
    let is_same_version = !has_data || Version::of_data(data).ok() == Version::of_data(live).ok();
    let mut present = Vec::from_iter(settings.postgres.parameters.clone());
    present.extend(in_files(live));
    present.retain(|(name, _)| is_same_version || LIMITS.contains(&name.as_str()));

    let number = |text: &String| text.parse::<u64>().ok();
    let mut inherited = BTreeMap::new();
    for (name, value) in in_files(data).into_iter().chain(present) {
        let is_inherited = INHERITED.contains(&name.as_str()) || name.contains('.');
        if is_inherited && inherited.get(&name).and_then(number) <= number(&value) {
            inherited.insert(name, value);
        }
    }
    inherited
}

/// The names and values in the files of `data_dir`, in the order in which PostgreSQL reads those.
fn in_files(data_dir: &Path) -> Vec<(String, String)> {
    CONFIGURATION.iter().flat_map(|name| parameters_in(&data_dir.join(name))).collect()
}
