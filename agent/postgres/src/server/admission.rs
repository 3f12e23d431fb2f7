//! Keeps clients off a new primary until its WAL is replicated.
//!
//! In synchronous mode, a primary that has just started may be the only server that has some of its visible
//! data: a restart ends the wait of commits that no standby has confirmed. Until enough standbys have caught
//! up, `pg_hba.conf` therefore rejects all connections except those of agents and standbys.

use crate::error::Error;
use crate::handle::Postgres;
use crate::process::children::Kind;
use crate::util::quoting::literal;
use rustix::process::Signal;
use tokio::time::Instant;

impl Postgres {
    /// Rejects new clients because the server may answer wrongly, or ends that. It also applies to the next start as a primary.
    ///
    /// # Errors
    /// If the file cannot be written, or a running server cannot be signaled.
    pub async fn hold_clients(&self, holds: bool) -> Result<(), Error> {
        self.hba.set_unfit(holds);
        self.refresh_hba().await.map(drop)
    }

    /// Ends the sessions that [`Postgres::hold_clients`] does not reach.
    ///
    /// # Errors
    /// If the server cannot be signaled.
    pub async fn end_held_sessions(&self, deadline: Instant) -> Result<(), Error> {
        self.terminate_clients(true, deadline).await
    }

    /// Terminates the sessions of clients, after `pg_hba.conf` was written to reject them. That includes the superuser's over TCP,
    /// whose commits could otherwise precede the WAL position of a logical consumer. `spares_rewinds` keeps those if the superuser is
    /// also the rewind role.
    pub(crate) async fn terminate_clients(
        &self,
        spares_rewinds: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.postmaster.reload_and_wait(deadline).await?;
        let roles = [&self.setup().superuser.name, &self.setup().rewind.name];
        let [superuser, rewind] = roles.map(|role| literal(role));
        let ends_superuser = roles[0] != roles[1] || !spares_rewinds;
        let statement = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL), pg_get_userbyid(usesysid) AS name \
             WHERE backend_type = 'client backend' \
               AND (name NOT IN ({superuser}, {rewind}) OR {ends_superuser} AND name = {superuser} AND client_addr IS NOT NULL)"
        );
        let ended = self
            .sql
            .execute("terminate client sessions", &statement, self.sql.brief_deadline(deadline))
            .await;
        // If all connection slots are taken, terminate the sessions of every role, because the agent needs a
        // slot to set the synchronous standbys.
        let crowded = ended.is_err_and(|error| error.is_too_many_connections());
        // Also find clients by process title, which needs no SQL and includes those that are still logging
        // in.
        for client in self.postmaster.children()?.into_iter().filter(|child| child.kind == Kind::Client) {
            if crowded || !roles.iter().any(|role| client.has_role(role)) {
                client.process.signal(Signal::TERM);
            }
        }
        Ok(())
    }
}
