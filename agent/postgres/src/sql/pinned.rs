//! The settings of every session that the agent opens, by itself or through another program.
//!
//! The owner of a database can set most parameters for all its sessions, including the role and the search path. These settings are
//! sent in the startup packet, so they override `ALTER SYSTEM`, `ALTER ROLE` and `ALTER DATABASE`.

use crate::settings::Settings;
use crate::version::{Feature, Version};

/// The `PGOPTIONS` for a session that reads the server's own settings, which the other pinned settings would hide.
pub const INSPECTION_OPTIONS: &str = "-c role=none -c search_path=pg_catalog";

/// The session keeps the privileges of its login, and may write.
const PRIVILEGES: &[&str] =
    &["role=none", "default_transaction_read_only=off", "synchronous_commit=local", "statement_timeout=0"];

/// The other settings that every role may choose.
const ORDINARY: &[&str] = &[
    // A user's function or operator in another schema could be a better match than a built-in one.
    "search_path=pg_catalog",
    r"default_transaction_isolation=read\ committed",
    // No conversion, which could fail for a name. A client that names its encoding overrides this.
    "client_encoding=SQL_ASCII",
    "lock_timeout=0",
    "idle_session_timeout=0",
    "idle_in_transaction_session_timeout=0",
    "post_auth_delay=0",
    "exit_on_error=off",
    "array_nulls=on",
    "backslash_quote=on",
    "standard_conforming_strings=on",
    "transform_null_equals=off",
    "quote_all_identifiers=off",
    "bytea_output=hex",
    "client_min_messages=error",
    "DateStyle=ISO",
    "TimeZone=UTC",
    // Compiling a query such as the file list of `pg_rewind` takes far longer than running it.
    "jit=off",
    "max_parallel_workers_per_gather=0",
];

/// The settings that need a superuser.
const PRIVILEGED: &[&str] = &[
    // Disable statement logging, because statements may contain password verifiers.
    "log_statement=none",
    "log_duration=off",
    "log_min_duration_statement=-1",
    "log_min_duration_sample=-1",
    "log_transaction_sample_rate=0",
    "log_min_error_statement=panic",
    // Ordinary event triggers do not fire.
    "session_replication_role=replica",
];

/// The kind of a session, which determines its settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The agent's work as the superuser. It loads no preloaded libraries, because a missing one would end the session.
    Superuser,
    /// The same, with the libraries that client sessions load, to see whether those can connect.
    SuperuserWithLibraries,
    /// The agent's work as a role that need not be a superuser.
    OtherRole,
    /// An operator's script. It expects PostgreSQL's defaults, such as a search path in which it can create objects.
    Script,
}

/// The value for `options` or `PGOPTIONS`. `has` says which features the server has.
pub(crate) fn options(purpose: Purpose, has: impl Fn(Feature) -> bool) -> String {
    let mut settings = PRIVILEGES.to_vec();
    if purpose != Purpose::Script {
        settings.extend(ORDINARY);
        settings.extend(has(Feature::TransactionTimeout).then_some("transaction_timeout=0"));
    }
    if matches!(purpose, Purpose::Superuser | Purpose::SuperuserWithLibraries) {
        settings.extend(PRIVILEGED);
        settings.extend(has(Feature::LoginTriggers).then_some("event_triggers=off"));
    }
    if purpose != Purpose::OtherRole {
        // Only a superuser may set it. The agent's own commits must not wait for a standby.
        settings.push("primacy.enforce_synchronous_commit=off");
    }
    match purpose {
        Purpose::Superuser => settings.extend(["session_preload_libraries=", "local_preload_libraries="]),
        Purpose::OtherRole => settings.push("local_preload_libraries="),
        Purpose::SuperuserWithLibraries | Purpose::Script => {}
    }
    format!("-c {}", settings.join(" -c "))
}

/// The `PGOPTIONS` for a program that connects as the superuser to a server of this `version`, or of any version.
pub fn superuser_options(version: Option<Version>) -> String {
    options(Purpose::Superuser, |feature| version.is_some_and(|version| version.has(feature)))
}

impl Settings {
    /// The [`options`] for this server, or for another member's.
    pub(crate) fn session_options(&self, purpose: Purpose) -> String {
        options(purpose, |feature| self.has(feature))
    }
}
