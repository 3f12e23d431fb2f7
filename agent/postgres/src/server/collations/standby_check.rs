//! Verifies indexes on a standby, which cannot create a function to call `amcheck`. The primary creates one for it.
//!
//! A query on the table would not do: the planner evaluates the expressions of its indexes with the session's privileges, whereas
//! `amcheck` evaluates them as the table's owner.

use super::indexes::{AMCHECK, Index, IndexSession};
use crate::error::Error;
use crate::sql::session::{OWNER_PATH, Repeat};

/// `pg_dump` and `pg_upgrade` leave this schema out, and only superusers can create objects in it.
pub(crate) const STANDBY_CHECK: &str = "information_schema.primacy_check_index";

/// Event triggers would pass the statements on to subscribers.
const WITHOUT_TRIGGERS: &str = "SET LOCAL session_replication_role = replica";

impl IndexSession {
    /// Creates the function for the standbys in this database of a primary.
    ///
    /// # Errors
    /// If `amcheck` is not installed.
    pub async fn create_standby_check(&self) -> Result<(), Error> {
        let script = format!(
            "{WITHOUT_TRIGGERS}; CREATE OR REPLACE FUNCTION {STANDBY_CHECK}{AMCHECK}; \
             REVOKE ALL ON FUNCTION {STANDBY_CHECK} FROM PUBLIC"
        );
        self.run("create the function that verifies indexes", &script, Repeat::Never).await.map(drop)
    }

    /// Drops that function.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn drop_standby_check(&self) -> Result<(), Error> {
        let script = format!("{WITHOUT_TRIGGERS}; DROP FUNCTION IF EXISTS {STANDBY_CHECK}");
        self.run("drop the function that verifies indexes", &script, Repeat::Never).await.map(drop)
    }

    /// Whether that function has reached this standby.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn has_standby_check(&self) -> Result<bool, Error> {
        let query = format!("SELECT to_regproc('{STANDBY_CHECK}') IS NOT NULL");
        Ok(self.run("find the function that verifies indexes", &query, Repeat::Never).await? == "t")
    }

    /// Whether the index is known to be in this host's order. This only reads.
    pub async fn is_sorted(&self, index: &Index) -> bool {
        if !index.is_btree || !index.is_valid {
            return false;
        }
        let call = format!("SELECT {STANDBY_CHECK}({}, {})", index.oid, index.is_computed);
        let script = format!("{OWNER_PATH}; {call}; RESET search_path");
        self.run("verify an index", &script, Repeat::Never).await.is_ok()
    }
}
