//! Runs the user's hook scripts, such as `pre_promote`, and waits for them.

use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::pinned::Purpose;
use crate::util::child_process::Program;
use crate::util::layout::client_socket_dir;
use crate::util::quoting::conninfo;
use tokio::time::Instant;

impl Postgres {
    /// Runs a hook, given as a program and its arguments, and waits for it. It inherits the agent's working
    /// directory and output.
    ///
    /// # Errors
    /// If the hook fails or exceeds the deadline. After a timeout its process group is killed.
    pub async fn run_hook(
        &self,
        name: &'static str,
        argv: &[String],
        deadline: Instant,
    ) -> Result<(), Error> {
        Program::hook(name, argv).succeed(deadline).await
    }

    /// Runs a hook with an additional argument: a connection string for the superuser that needs no password.
    /// Its sessions wait for no standby and have no statement timeout.
    ///
    /// # Errors
    /// As [`Postgres::run_hook`].
    pub async fn run_hook_with_dsn(
        &self,
        name: &'static str,
        argv: &[String],
        deadline: Instant,
    ) -> Result<(), Error> {
        let settings = self.setup();
        let dsn = conninfo(&[
            ("host", client_socket_dir(&settings.run_dir).to_string_lossy().into_owned()),
            ("port", settings.port.to_string()),
            ("user", settings.superuser.name.clone()),
            ("dbname", "postgres".to_owned()),
        ]);
        let options = settings.session_options(Purpose::Script);
        Program::hook(name, argv).arg(dsn).env("PGOPTIONS", &options).succeed(deadline).await
    }
}
