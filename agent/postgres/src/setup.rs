//! The current settings of an instance, and what they tell about its files.

use crate::error::Error;
use crate::names::{IDENTITY, STANDBY_SIGNAL, SUSPENDED_SIGNAL};
use crate::settings::Settings;
use crate::util::shared::Shared;
use crate::util::{files, layout};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::time::Instant;

/// The settings that all parts of an instance read. They are replaced as a whole, so that a reader has a consistent snapshot.
#[derive(Clone, Debug)]
pub(crate) struct LiveSetup(Shared<Arc<Settings>>);

impl LiveSetup {
    pub(crate) fn new(settings: Arc<Settings>) -> LiveSetup {
        LiveSetup(Shared::new(settings))
    }

    pub(crate) fn get(&self) -> Arc<Settings> {
        self.0.lock().clone()
    }

    pub(crate) fn edit(&self, edit: impl FnOnce(&mut Settings)) {
        edit(Arc::make_mut(&mut self.0.lock()));
    }
}

impl Settings {
    /// The contents of the identity file; `None` if it is missing or unreadable.
    pub(crate) fn identity(&self) -> Option<Value> {
        serde_json::from_slice(&std::fs::read(self.data_dir.join(IDENTITY)).ok()?).ok()
    }

    /// The path by which the agent reaches its private socket.
    pub(crate) fn socket(&self) -> PathBuf {
        layout::client_socket_dir(&self.run_dir).join(format!(".s.PGSQL.{}", self.port))
    }

    /// The value of a parameter according to the configuration files. It fails if they contain an error.
    pub(crate) async fn configured(&self, name: &str, deadline: Instant) -> Result<String, Error> {
        let reader = self.program("postgres").arg("-D").arg(&self.data_dir).args(["-C", name]);
        Ok(reader.run(deadline).await?.trim_end().to_owned())
    }

    /// Whether the data directory is marked as a standby's.
    pub(crate) fn is_standby(&self) -> Result<bool, Error> {
        Ok(files::exists(&self.data_dir.join(STANDBY_SIGNAL))?
            || files::exists(&self.data_dir.join(SUSPENDED_SIGNAL))?)
    }
}
