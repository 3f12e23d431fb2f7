//! Brings the indexes of changed collations into this host's order.
//!
//! Most changes of a version reorder nothing, so an index is verified first, and rebuilt only if it fails.

use primacy_postgres::{Error, Index, IndexSession, Postgres, Stage};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Indexes up to this total size are verified before clients are admitted in any case, because that takes no noticeable time.
const SMALL_BYTES: u64 = 4 << 20;

/// Each index counts as at least this large, for the statements that it needs.
const OVERHEAD_BYTES: u64 = 64 << 10;

/// The most rebuilds that wait for a lock. Each occupies a connection.
const QUEUED_MAX: usize = 10;

/// The time for a rebuild to request its lock.
const QUEUING_TIME: Duration = Duration::from_millis(300);

/// The OIDs of the changed collations in each database.
pub(super) type Changed = BTreeMap<String, Vec<u32>>;

/// An index by its database and its file.
type Key = (String, u32);

/// What is known about the indexes for the running server.
#[derive(Default)]
pub(super) struct Repair {
    /// Their keys were in order when this server was a standby. Later rows may not be.
    presorted: BTreeSet<Key>,
    /// The primary has verified them.
    verified: BTreeSet<Key>,
    /// The primary has rebuilt the indexes with these databases and names.
    rebuilt: BTreeSet<(String, String)>,
    /// Their rows violate their constraint. Another attempt would only block the table again.
    violated: BTreeMap<Key, String>,
}

/// The result of [`Repair::presort`].
#[derive(Default)]
pub(super) struct Presorted {
    /// The size of the constraints that would have to be verified before clients are admitted.
    pub(super) unverified_bytes: u64,
    /// A database lacks the function that the primary creates for this purpose.
    pub(super) awaits_primary: bool,
}

impl Repair {
    /// Verifies the indexes on a standby.
    pub(super) async fn presort(
        &mut self,
        postgres: &Postgres,
        changed: &Changed,
    ) -> Result<Presorted, Error> {
        let mut result = Presorted::default();
        for (database, collations) in changed {
            let session = postgres.index_session(database, collations.clone()).await?;
            let has_check = session.has_standby_check().await?;
            for index in session.indexes().await? {
                let key = (database.clone(), index.file);
                result.awaits_primary |= !has_check;
                if has_check && session.is_sorted(&index).await {
                    self.presorted.insert(key);
                } else {
                    self.presorted.remove(&key);
                    result.unverified_bytes += if index.is_constraint { index.bytes } else { 0 };
                }
            }
        }
        Ok(result)
    }

    /// Makes the indexes safe to use while no client is admitted: constraints are repaired, and the others are invalidated. An index
    /// that fails is left to [`Repair::complete`].
    pub(super) async fn make_safe(&mut self, postgres: &Postgres, changed: &Changed) -> Result<(), Error> {
        // The standbys must learn of the change before they replay an index in another order.
        for (database, collations) in changed {
            postgres.index_session(database, collations.clone()).await?.record(Stage::Rebuilding).await?;
        }
        let mut small_bytes = SMALL_BYTES;
        let mut queued = 0;
        for (database, collations) in changed {
            let session = postgres.index_session(database, collations.clone()).await?;
            for index in session.indexes().await?.iter().filter(|index| index.is_valid) {
                let key = (database.clone(), index.file);
                let left = small_bytes.checked_sub(index.bytes.max(OVERHEAD_BYTES));
                small_bytes = left.unwrap_or(small_bytes);
                let result = if left.is_none() && self.presorted.contains(&key) {
                    Ok(())
                } else if left.is_none() && !index.is_constraint {
                    session.invalidate(index).await
                } else {
                    self.repair(&session, key, index, true).await
                };
                let result = match result {
                    Err(error) if is_locked(&error) && queued < QUEUED_MAX => {
                        queued += 1;
                        queue_rebuild(postgres, database, index).await
                    }
                    Err(_) if !index.is_constraint => session.invalidate(index).await,
                    result => result,
                };
                if let Err(error) = result {
                    tracing::error!(%error, database, index = index.name, "an index may give wrong results");
                }
            }
            session.record(Stage::Checking).await?;
        }
        Ok(())
    }

    /// Repairs all indexes beside the clients, and records the new versions. Returns what remains to be done, if anything.
    pub(super) async fn complete(
        &mut self,
        postgres: &Postgres,
        changed: &Changed,
    ) -> Result<Option<String>, Error> {
        let mut problem = None;
        for (database, collations) in changed {
            postgres.index_session(database, collations.clone()).await?.record(Stage::Checking).await?;
        }
        for (database, collations) in changed {
            let session = postgres.index_session(database, collations.clone()).await?;
            let mut is_complete = true;
            for index in session.indexes().await? {
                let key = (database.clone(), index.file);
                if let Err(error) = self.repair(&session, key, &index, false).await {
                    is_complete = false;
                    problem = Some(format!(
                        "the index {} in database {database} may give wrong results: {error}",
                        index.name
                    ));
                }
            }
            if is_complete {
                session.record(Stage::Complete).await?;
                tracing::info!(database, "all indexes are in the order of this host's collations");
            }
        }
        Ok(problem)
    }

    /// `is_alone` means that there are no clients.
    async fn repair(
        &mut self,
        session: &IndexSession,
        key: Key,
        index: &Index,
        is_alone: bool,
    ) -> Result<(), Error> {
        if index.is_leftover {
            return session.drop_leftover(index).await;
        }
        if let Some(violation) = self.violated.get(&key) {
            return Err(Error::Unfit(violation.clone()));
        }
        let name = (key.0.clone(), index.name.clone());
        if self.rebuilt.contains(&name) && index.is_valid {
            return Ok(());
        }
        if self.verified.contains(&key) || session.verify(index).await? {
            self.verified.insert(key);
            return Ok(());
        }
        tracing::warn!(
            database = key.0,
            index = index.name,
            "rebuilding an index, because its collation has changed"
        );
        let result = if index.is_constraint || is_alone {
            session.rebuild(index).await
        } else {
            session.invalidate(index).await?;
            session.rebuild_concurrently(index).await
        };
        match result {
            Ok(()) => {
                self.rebuilt.insert(name);
                Ok(())
            }
            // This class is for violated constraints.
            Err(Error::Sql { state: Some(state), why, .. }) if state.starts_with("23") => {
                let violation = format!("{why}; delete the duplicate rows, and run REINDEX");
                self.violated.insert(key, violation.clone());
                Err(Error::Unfit(violation))
            }
            Err(error) => Err(error),
        }
    }

    /// Forgets the results of a repair that has ended, because the next change needs its own.
    pub(super) fn end(&mut self) {
        *self = Repair::default();
    }
}

/// Creates or drops the function with which standbys verify the indexes of `database`.
pub(super) async fn set_standby_check(
    postgres: &Postgres,
    database: &str,
    is_needed: bool,
) -> Result<(), Error> {
    let session = postgres.index_session(database, Vec::new()).await?;
    if is_needed { session.create_standby_check().await } else { session.drop_standby_check().await }
}

fn is_locked(error: &Error) -> bool {
    matches!(error, Error::Sql { state: Some(state), .. } if state == "55P03")
}

/// Only a client can end the prepared transaction that has locked the table. Clients must therefore be admitted, and the waiting
/// rebuild keeps them off that table.
async fn queue_rebuild(postgres: &Postgres, database: &str, index: &Index) -> Result<(), Error> {
    tracing::warn!(
        database,
        index = index.name,
        "statements on the table of this index wait for its rebuild; commit or roll back the transactions in pg_prepared_xacts"
    );
    let session = postgres.index_session(database, Vec::new()).await?;
    let index = index.clone();
    tokio::spawn(async move {
        if let Err(error) = session.rebuild_when_unlocked(&index).await {
            tracing::error!(%error, index = index.name, "an index may give wrong results");
        }
    });
    tokio::time::sleep(QUEUING_TIME).await;
    Ok(())
}
