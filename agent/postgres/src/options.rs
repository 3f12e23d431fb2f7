//! Optional settings of an instance.

use crate::Settings;
use std::ops::Deref;
use std::sync::Arc;

/// Settings that have a default. Unlike [`Settings`], this type can gain fields without breaking its users.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The database that the agent and `pg_rewind` connect to first.
    pub database: String,
    /// The lines of `pg_hba.conf` in a new cluster; without any, those of `initdb` stay.
    pub bootstrap_hba: Vec<String>,
    /// The caller maintains the members' slots on a standby, so following a leader does not drop them.
    pub standby_slots: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { database: "postgres".to_owned(), bootstrap_hba: Vec::new(), standby_slots: false }
    }
}

/// The complete configuration of an instance: its [`Settings`], reached by dereferencing, and its [`Options`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Setup {
    pub settings: Arc<Settings>,
    pub options: Arc<Options>,
}

impl Deref for Setup {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.settings
    }
}
