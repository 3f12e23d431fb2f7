//! Commands of the user's that something waits for.

use crate::data::conninfo;
use crate::tools::Program;
use crate::{Error, Instant, Postgres};

impl Postgres {
    /// Runs a command of the user's to its end: a program and its words, where the agent was started. What it says goes where the
    /// agent's own output goes.
    ///
    /// # Errors
    /// If it fails, and if it hasn't ended by the deadline; nothing of it is left then.
    pub async fn run_hook(&self, name: &'static str, words: &[String], by: Instant) -> Result<(), Error> {
        Program::of_the_user(name, words).succeed(by).await
    }

    /// The same with one word more: how to connect as the superuser, which takes no password. What is committed so waits for no
    /// standby, and no statement is too long.
    ///
    /// # Errors
    /// As [`Postgres::run_hook`].
    pub async fn run_hook_with_dsn(
        &self,
        name: &'static str,
        words: &[String],
        by: Instant,
    ) -> Result<(), Error> {
        let settings = self.setup();
        let dsn = conninfo(&[
            ("host", settings.run_dir.to_string_lossy().into_owned()),
            ("port", settings.port.to_string()),
            ("user", settings.superuser.name.clone()),
            ("dbname", "postgres".to_owned()),
        ]);
        let options = "-c synchronous_commit=local -c statement_timeout=0";
        Program::of_the_user(name, words).arg(dsn).env("PGOPTIONS", options).succeed(by).await
    }
}
