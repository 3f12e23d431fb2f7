//! The addresses of other members.

use primacy_member::settings::Address;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// How long an inquiry waits for the first lookup of a name.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns all addresses of a host and port; a server may listen on only one of them. The result is empty if the name has never been
/// resolved.
pub(super) async fn resolve(name: Option<Address>) -> Vec<SocketAddr> {
    let Some(Address { host, port }) = name else { return Vec::new() };
    timeout(LOOKUP_TIMEOUT, primacy_net::resolve(&host, port)).await.into_iter().flatten().flatten().collect()
}
