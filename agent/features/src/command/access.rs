//! A command's access to the store.

use super::failure::{Code, Failure};
use primacy_member::settings::Settings;
use primacy_store::StoreClient;
use primacy_store::records::snapshot::{ReadError, Snapshot};

/// Creates a client for the cluster's store.
pub fn store_client(settings: &Settings) -> Result<StoreClient, Failure> {
    // With `srv`, creating the client needs DNS.
    let code = if settings.store.srv.is_some() { Code::Unreachable } else { Code::NotDone };
    StoreClient::for_command(settings).map_err(|error| Failure(code, error.to_string()))
}

/// Reads the cluster's keys. There may be none.
pub async fn read_store(settings: &Settings) -> Result<Snapshot, Failure> {
    Snapshot::read(&store_client(settings)?).await.map_err(|error| match error {
        ReadError::Store(error) => Failure::unreachable(error),
        newer @ ReadError::NewerFormat(..) => Failure::not_done(newer),
    })
}

/// Reads the cluster's keys, and fails if there are none, which usually means a wrong `scope` or `namespace`.
pub async fn read_cluster(settings: &Settings) -> Result<Snapshot, Failure> {
    let snapshot = read_store(settings).await?;
    if snapshot.is_empty() {
        let scope = &settings.scope;
        let prefix = &settings.prefix;
        return Err(Failure::not_done(format!(
            "no cluster {scope:?} is in the store: there are no keys below {prefix}; check scope and namespace"
        )));
    }
    Ok(snapshot)
}
