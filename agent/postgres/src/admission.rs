//! Whether clients are let in.
//!
//! Where commits wait for standbys, a primary that has just begun may be the only one that has some of what it shows: a restart
//! ends the wait of commits that nobody else had (hazard B02). So nobody sees it before enough others have it. Until then
//! `pg_hba.conf` rejects everybody but the agents and what replicates.

use crate::config::literal;
use crate::process::Kind;
use crate::{Error, Instant, Postgres};
use rustix::process::Signal;

impl Postgres {
    /// Whether clients are kept out.
    pub(crate) fn is_closed(&self) -> bool {
        self.known().closed
    }

    /// Terminates the sessions of clients, after `pg_hba.conf` was written to reject them.
    pub(crate) async fn end_clients(&self, by: Instant) -> Result<(), Error> {
        self.reload_and_wait(by).await?;
        let roles = [&self.setup().superuser.name, &self.setup().rewind.name];
        let statement = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
             WHERE backend_type = 'client backend' AND pg_get_userbyid(usesysid) NOT IN ({})",
            roles.map(|role| literal(role)).join(", ")
        );
        let ended = self.execute("end the sessions of clients", &statement, self.brief_deadline(by)).await;
        // The agent needs a connection slot to admit synchronous standbys.
        let crowded = ended.is_err_and(|error| error.is_too_many_connections());
        // Titles need no SQL, and also show the clients that are still logging in.
        for client in self.children()?.into_iter().filter(|child| child.kind == Kind::Client) {
            if crowded || !roles.iter().any(|role| client.has_role(role)) {
                client.process.signal(Signal::TERM);
            }
        }
        Ok(())
    }
}
