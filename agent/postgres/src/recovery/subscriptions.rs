//! Disables the subscriptions of recovered data. They would continue at their publishers' present position, and skip the changes
//! that the recovery has omitted.

use crate::error::Error;
use crate::settings::Settings;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use serde::Deserialize;
use tokio::time::Instant;

const WHAT: &str = "disable the subscriptions";

/// No subscription can run in a database that accepts no connections.
const ENABLED: &str = "\
SELECT coalesce(json_agg(enabled), '[]') FROM (
  SELECT datname AS database, quote_ident(subname) AS name, pg_subscription.oid::bigint
    FROM pg_subscription JOIN pg_database ON pg_database.oid = subdbid
   WHERE subenabled AND datallowconn AND datconnlimit <> -2) AS enabled";

#[derive(Deserialize)]
struct Subscription {
    database: String,
    /// An SQL identifier.
    name: String,
    oid: u32,
}

impl Settings {
    /// Disables all subscriptions on this server, which must run no background workers. `database` is the one to connect to first.
    /// Returns a warning for each one.
    ///
    /// # Errors
    /// If one may still be enabled.
    pub async fn disable_subscriptions(
        &self,
        database: &str,
        deadline: Instant,
    ) -> Result<Vec<String>, Error> {
        let run = async |database: &str, statement: &str| {
            let config = session_config(self, database, Libraries::Skip);
            Sessions::value_in(&config, WHAT, statement, Repeat::Harmless, deadline).await
        };
        let enabled = match run(database, ENABLED).await {
            Ok(enabled) => enabled,
            // The backup may lack that database.
            Err(error) => run("template1", ENABLED).await.map_err(|_| error)?,
        };
        let enabled: Vec<Subscription> =
            serde_json::from_str(&enabled).map_err(|why| Error::io(WHAT)(why.into()))?;
        let mut warnings = Vec::new();
        for Subscription { database, name, oid } in enabled {
            let mut statement = format!("ALTER SUBSCRIPTION {name} DISABLE");
            if !name.is_ascii() {
                // Only the server has the name in its database's encoding.
                statement = format!(
                    "DO $$BEGIN EXECUTE (SELECT format('ALTER SUBSCRIPTION %I DISABLE', subname) \
                     FROM pg_subscription WHERE oid = {oid}); END$$"
                );
            }
            run(&database, &statement).await?;
            warnings.push(format!(
                "disabled the subscription {name} in database {database}, because its publisher would not send the changes after the \
                 recovery's end again; resynchronize it"
            ));
        }
        Ok(warnings)
    }
}
