//! Keeps the workers of subscriptions from starting. They skip an update whose row a misordered index does not find.
//!
//! `pg_hba.conf` does not apply to them, and the parameters that disable them need a restart. A worker begins by loading
//! `libpqwalreceiver`, so an empty file of that name comes first in `dynamic_library_path`. PostgreSQL starts a failed worker again.

use super::listening::write_if_changed;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{HELD_LIBRARIES, HOLD_CONF};
use crate::util::files;
use crate::util::quoting::quoted;

const LIBRARY: &str = "libpqwalreceiver";

impl Postgres {
    /// Begins the hold at the next reload, or ends it at once. A standby cannot begin to stream meanwhile.
    ///
    /// # Errors
    /// If a file cannot be written or removed.
    pub async fn hold_subscriptions(&self, holds: bool) -> Result<(), Error> {
        let directory = self.setup().run_dir.join(HELD_LIBRARIES);
        let conf = self.setup().run_dir.join(HOLD_CONF);
        if !holds {
            files::remove(&directory.join(LIBRARY))?;
            // PostgreSQL would log a missing file at each reload.
            return write_if_changed(conf, String::new()).await;
        }
        let configured = self.setup().user_parameters(&self.desired_config()).remove("dynamic_library_path");
        let path = format!("{}:{}", directory.display(), configured.as_deref().unwrap_or("$libdir"));
        std::fs::create_dir_all(&directory).map_err(Error::io(format!("create {}", directory.display())))?;
        files::write(directory.join(LIBRARY), Vec::new()).await?;
        files::write(conf, format!("dynamic_library_path = {}\n", quoted(&path)).into_bytes()).await
    }
}
