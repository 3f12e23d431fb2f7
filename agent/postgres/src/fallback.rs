//! Only a server can judge lines for `pg_hba.conf`, and with a mistake in them it doesn't start. So those that one has taken are kept,
//! for each role, and a start after one that failed for that has these.

use crate::{DesiredConfig, Postgres, files};
use std::path::PathBuf;

impl Postgres {
    /// Notes that a server goes by the lines that are written.
    pub(crate) async fn keep_lines(&self) {
        let (wanted, present) = (self.desired_config(), self.wishes());
        if !self.has_hba(&present.pg_hba) {
            // They are those of before, or others were wished while it started.
            return;
        }
        self.known().rejected = None;
        let roles = [(false, &wanted), (true, wanted.primary.as_deref().unwrap_or(&wanted))];
        if roles.iter().all(|(_, wishes)| !wishes.pg_hba.is_empty())
            && let Err(error) = self.discard_suspended_hba().await
        {
            tracing::warn!(%error, "could not remove the replaced lines from pg_hba.conf");
        }
        for (leads, wishes) in roles {
            let (path, lines) = (self.taken_lines(leads), wishes.pg_hba.join("\n"));
            if wishes.pg_hba == present.pg_hba
                && !files::says(&path, &lines)
                && let Err(error) = files::write(path, lines.into_bytes()).await
            {
                tracing::warn!(%error, "no copy of pg_hba is kept");
            }
        }
    }

    /// Says so if the start that has just failed did for these lines. PostgreSQL's own words may quote a secret of theirs.
    pub(crate) fn notice_rejection(&self) -> Option<String> {
        self.last_failure().filter(|said| said.contains("pg_hba.conf"))?;
        let lines = self.wishes().pg_hba.clone();
        self.known().rejected = Some(lines);
        Some(format!("it rejects pg_hba, and {} says which line", self.log_path().display()))
    }

    /// What the next start goes by.
    pub(crate) fn wishes_to_start_with(&self) -> DesiredConfig {
        let mut wishes = DesiredConfig::clone(&self.wishes());
        let rejected = self.known().rejected.as_ref() == Some(&wishes.pg_hba);
        let path = self.taken_lines(self.known().leads);
        if rejected && let Ok(Some(taken)) = files::read(&path) {
            tracing::error!(
                "pg_hba: the lines that PostgreSQL took last count until the wanted ones are mended"
            );
            wishes.pg_hba = taken.lines().map(str::to_owned).collect();
        }
        wishes
    }

    fn taken_lines(&self, leads: bool) -> PathBuf {
        self.setup().run_dir.join(if leads { "pg_hba.primary" } else { "pg_hba.standby" })
    }
}
