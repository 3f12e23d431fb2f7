//! The parameters that the agent supplies. Any setting by the user overrides the tuning defaults. Only the
//! parameters that replication requires override the user's base configuration file.

use crate::datadir::slot_file::has_logical_slot;
use crate::datadir::volume::is_mount_point;
use crate::names::BASE_CONF;
use crate::settings::{DesiredConfig, Settings};
use crate::util::layout::after_unregistration;
use crate::util::parser::parameters_in;
use crate::util::quoting::quoted;
use crate::util::syncfs::syncfs_is_reliable;
use crate::version::Feature;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

/// Defaults of a standby: detect a dead stream and reconnect quickly. On a primary they would apply to logical
/// subscriptions, so they are removed after a promotion.
pub(crate) const STANDBY_DEFAULTS: &str = "wal_receiver_timeout = '5s' # standby default\nwal_retrieve_retry_interval = '100ms' # standby default\n";

/// A probe finds the sessions that clients have given up during a suspension, whose resets were dropped. The count is the kernel's
/// maximum, so that the other sessions outlast the longest `suspend_timeout`.
const KEEPALIVES: &str =
    "tcp_keepalives_idle = 10\ntcp_keepalives_interval = 5\ntcp_keepalives_count = 127\n";

/// The parameters needed to monitor a standby, follow a new leader and rewind.
const REQUIRED: [(&str, &str); 3] =
    [("hot_standby", "on"), ("recovery_target_timeline", "latest"), ("wal_log_hints", "on")];

/// The WAL senders and slots needed for one standby and a concurrent clone.
const REPLICATION_MIN: usize = 3;
/// PostgreSQL's default for `max_wal_senders` and `max_replication_slots`.
const REPLICATION_DEFAULT: usize = 10;

impl Settings {
    /// The user's own configuration file, which the generated `postgresql.conf` includes.
    pub(crate) fn base_conf(&self) -> PathBuf {
        self.custom_conf.as_deref().map_or_else(|| self.data_dir.join(BASE_CONF), after_unregistration)
    }

    /// The lines that precede the base configuration.
    pub(crate) fn tuning_defaults(&self, primary: bool) -> String {
        let mut text = format!("wal_keep_size = '128MB'\n{KEEPALIVES}");
        // Prefer `syncfs` before crash recovery, because syncing file by file can take longer than the
        // recovery itself. It is unsafe if `pg_wal` is a mount point, whose file system PostgreSQL would not
        // sync.
        let wal = self.wal_dir();
        let mounted = !wal.is_symlink() && is_mount_point(&wal).unwrap_or(false);
        if !mounted && syncfs_is_reliable() {
            text += "recovery_init_sync_method = 'syncfs'\n";
        }
        // A server that was started with a configuration directory, as on Debian, has read this file from there.
        let external = self
            .custom_conf
            .as_ref()
            .filter(|path| path.ends_with("postgresql.conf") || path.ends_with(BASE_CONF));
        let hosts = external.map(|path| path.with_file_name("pg_hosts.conf"));
        if let Some(hosts) = hosts.filter(|path| self.has(Feature::HostsFile) && path.exists()) {
            text += &format!("hosts_file = {}\n", quoted(&hosts.to_string_lossy()));
        }
        if primary { text } else { text + STANDBY_DEFAULTS }
    }

    /// Only complete segments are archived, and a quiet cluster can take days to fill one. Without an archive, the switches would only
    /// waste space.
    pub(crate) fn archive_defaults(&self, desired: &DesiredConfig) -> &'static str {
        let mode =
            self.user_parameters(desired).remove("archive_mode").unwrap_or_default().to_ascii_lowercase();
        if ["on", "always", "true", "yes", "1"].contains(&mode.as_str()) {
            "archive_timeout = 60\n"
        } else {
            ""
        }
    }

    /// The parameters that follow the base configuration.
    pub(crate) fn required_parameters(&self) -> BTreeMap<&'static str, String> {
        let base = parameters_in(&self.base_conf());
        let mut required = BTreeMap::from(REQUIRED.map(|(name, value)| (name, value.to_owned())));
        if base.get("wal_level").is_some_and(|level| level.eq_ignore_ascii_case("minimal")) {
            required.insert("wal_level", "replica".to_owned());
        }
        // Older versions refuse to start with a logical slot and a lower level.
        if !self.has(Feature::LogicalOnDemand) && has_logical_slot(&self.data_dir) {
            required.insert("wal_level", "logical".to_owned());
        }
        // PostgreSQL refuses to start if more slots exist on disk than `max_replication_slots` allows.
        let slots = fs::read_dir(self.data_dir.join("pg_replslot")).map_or(0, Iterator::count);
        for (name, least) in
            [("max_wal_senders", REPLICATION_MIN), ("max_replication_slots", REPLICATION_MIN.max(slots))]
        {
            if base.get(name).and_then(|value| value.parse::<usize>().ok()).is_some_and(|value| value < least)
            {
                required.insert(name, REPLICATION_DEFAULT.max(least).to_string());
            }
        }
        required
    }

    /// The parameters that the user has set in any place.
    pub(crate) fn user_parameters(&self, desired: &DesiredConfig) -> BTreeMap<String, String> {
        let mut parameters = parameters_in(&self.base_conf());
        parameters.extend(desired.parameters.clone());
        parameters.extend(parameters_in(&self.data_dir.join("postgresql.auto.conf")));
        parameters
    }

    /// The `wal_receiver_status_interval` at which the upstream's agent can tell a lost standby from an idle one; `None` if
    /// `ALTER SYSTEM` prevents that.
    pub(crate) fn reply_interval(&self, desired: &DesiredConfig) -> Option<&'static str> {
        let name = "wal_receiver_status_interval";
        match self.user_parameters(desired).get(name).map(|value| value.trim_end_matches('s')) {
            Some("1") => Some("1s"),
            Some("2") | None => Some("2s"),
            Some(_) => (!parameters_in(&self.data_dir.join("postgresql.auto.conf")).contains_key(name))
                .then_some("2s"),
        }
    }

    /// The end of `primary_conninfo`. Unless the connection `is_watched` by the agents, it has short timeouts, so that a dead one soon
    /// releases the member's slot. A parameter that the user has set is left alone.
    pub(crate) fn walsender_options(&self, desired: &DesiredConfig, is_watched: bool) -> String {
        let on_primary = self.user_parameters(desired.primary.as_deref().unwrap_or(desired));
        let (defaults, keywords) = if is_watched { WATCHED } else { (WALSENDER_DEFAULTS, "") };
        let mut options: Vec<_> = defaults
            .iter()
            .filter(|(name, _)| !on_primary.contains_key(*name))
            .map(|(name, value)| format!("-c {name}={value}"))
            .collect();
        if self.has(Feature::SenderShutdownTimeout) {
            // A switchover needs all WAL of the stopped primary, whatever limit the user has set for other consumers.
            options.push("-c wal_sender_shutdown_timeout=-1".to_owned());
        }
        format!("{keywords} options='{}'", options.join(" "))
    }
}

/// The defaults that a standby requests for its own replication connection, if no agent watches it.
pub const WALSENDER_DEFAULTS: &[(&str, &str)] =
    &[("wal_sender_timeout", "5s"), ("tcp_keepalives_idle", "5"), ("tcp_keepalives_interval", "1")];

/// The sender's parameters and libpq's keywords for a watched connection. Keepalives soon find a peer that has closed it, but TCP does not
/// give up before PostgreSQL's timeouts do. The counts are the kernel's maximum.
const WATCHED: (&[(&str, &str)], &str) = (
    &[("tcp_keepalives_idle", "5"), ("tcp_keepalives_interval", "2"), ("tcp_keepalives_count", "127")],
    " tcp_user_timeout=0 keepalives_count=127",
);
