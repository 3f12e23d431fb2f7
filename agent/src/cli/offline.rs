//! Steps shared by the commands that change the store while the cluster is stopped.

use super::cluster::store_client;
use super::failure::Failure;
use crate::config::{Address, Settings};
use crate::store::directory::Member;
use crate::store::snapshot::Snapshot;
use primacy_core::store::Record;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A port that does not accept a connection within this time counts as closed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the member's REST port accepts connections. No request is sent, so TLS or authentication settings cannot
/// hide a running agent.
pub async fn check_agent_stopped(name: &str, member: &Member) -> Result<(), Failure> {
    match member.api_endpoint() {
        Some(endpoint) if is_listening(&endpoint.address).await => Err(Failure::not_done(format!(
            "the agent of {name} is running at {endpoint}; stop all agents first"
        ))),
        _ => Ok(()),
    }
}

/// Whether `address` accepts a TCP connection.
pub async fn is_listening(address: &Address) -> bool {
    matches!(
        timeout(CONNECT_TIMEOUT, TcpStream::connect((address.host.as_str(), address.port))).await,
        Ok(Ok(_))
    )
}

/// Writes `records` atomically, unless one of their keys has changed since `snapshot` was read.
pub async fn write_records(
    settings: &Settings,
    snapshot: &Snapshot,
    records: &[Record],
) -> Result<(), Failure> {
    if snapshot.write_records(&store_client(settings)?, records).await.map_err(Failure::write_failed)? {
        return Ok(());
    }
    Err(Failure::not_done(
        "the cluster's records changed meanwhile, so nothing was written; stop all agents and retry",
    ))
}
