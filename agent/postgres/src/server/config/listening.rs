//! Keeps a server that another service has started from accepting TCP clients.
//!
//! The directory may be that of a former primary, which would be writable and lack commits. `postgresql.conf` therefore has an empty
//! `listen_addresses`, and the agent starts its server with a file that overrides that. A value on the command line would not do: PostgreSQL
//! reports a pending restart if the file differs from it.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{LISTEN_CONF, SERVER_CONF};
use crate::settings::Settings;
use crate::util::files;
use crate::util::quoting::quoted;
use primacy_os::proc;
use std::ffi::OsString;
use std::path::PathBuf;

impl Settings {
    /// The argument of `postgres` that makes it listen.
    pub(crate) fn server_conf_option(&self) -> OsString {
        let mut option = OsString::from("--config-file=");
        option.push(self.data_dir.join(SERVER_CONF));
        option
    }

    fn listen_line(&self) -> String {
        format!("listen_addresses = {}\n", quoted(&self.listen_addresses))
    }
}

impl Postgres {
    /// Sets whether an operator may start the server, as in maintenance mode.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub async fn permit_manual_start(&self, is_permitted: bool) -> Result<(), Error> {
        let _exclusive = self.requested.exclusive().await;
        self.requested.set_manual_start(is_permitted);
        self.write_listen_conf().await
    }

    pub(super) async fn write_listen_files(&self) -> Result<(), Error> {
        let line = self.setup().listen_line();
        let text = format!(
            "# Written by primacy, which starts PostgreSQL with this file.\ninclude 'postgresql.conf'\n{line}"
        );
        write_if_changed(self.setup().data_dir.join(SERVER_CONF), text).await?;
        self.write_listen_conf().await
    }

    /// A running server that reads only `postgresql.conf` needs the value too.
    async fn write_listen_conf(&self) -> Result<(), Error> {
        let option = self.setup().server_conf_option();
        let arguments = self.postmaster.pid().map(|pid| proc::arguments(pid.unsigned_abs()));
        let is_others =
            arguments.is_some_and(|arguments| !arguments.is_empty() && !arguments.contains(&option));
        let listens = is_others || self.requested.permits_manual_start();
        let text = if listens { self.setup().listen_line() } else { String::new() };
        write_if_changed(self.setup().run_dir.join(LISTEN_CONF), text).await
    }
}

pub(super) async fn write_if_changed(path: PathBuf, text: String) -> Result<(), Error> {
    if files::has_content(&path, &text) { Ok(()) } else { files::write(path, text.into_bytes()).await }
}
