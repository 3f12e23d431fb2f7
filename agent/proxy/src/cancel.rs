//! Cancel requests.
//!
//! The proxy cannot read the key of a TLS session, and the session may belong to another proxy. A request is
//! therefore sent to every server that may have the session. A server ignores a key that it did not issue.

use crate::port::Port;
use crate::server::Server;
use crate::settings::Limits;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Forwards a CancelRequest, and waits until the servers have processed it.
///
/// A client sends its next query once the connection closes, so closing it earlier could cancel that query.
pub async fn forward(port: &Port, packet: &[u8]) {
    port.count(|stats| stats.cancel_requests_total += 1);
    let limits = port.admission.limits();
    let mut deliveries = JoinSet::new();
    for server in port.servers() {
        deliveries.spawn(timeout(limits.connect_timeout, deliver(server, packet.to_vec(), limits.clone())));
    }
    while deliveries.join_next().await.is_some() {}
}

async fn deliver(server: Arc<Server>, packet: Vec<u8>, limits: Limits) -> io::Result<()> {
    let _permit = server.cancel_permits.acquire().await;
    let mut stream = server.connect(&limits).await?;
    stream.write_all(&packet).await?;
    stream.read(&mut [0]).await.map(drop)
}
