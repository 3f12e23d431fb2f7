//! Cancel requests.
//!
//! The proxy cannot read the key of a TLS session, and the session may belong to another proxy. A request is
//! therefore sent to every server that may have the session. A server ignores a key that it did not issue.
//!
//! If a request ends a commit's wait for synchronous replication, PostgreSQL reports success. A primary that may have
//! been replaced therefore gets no request. The client loses its connection instead, and so knows that the outcome is unknown.

use crate::balancer::{Port, RETRY_INTERVAL};
use crate::client::Client;
use crate::route::boottime;
use crate::server::Server;
use crate::settings::Limits;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Forwards a CancelRequest, and waits until the servers have processed it.
///
/// A client sends its next query once the connection closes, so closing it earlier could cancel that query.
pub(crate) async fn forward(port: &Arc<Port>, client: &Client) {
    port.count(|stats| stats.cancel_requests_total += 1);
    let mut deliveries = JoinSet::new();
    for server in port.servers() {
        deliveries.spawn(deliver_or_cut(port.clone(), server, client.address.ip(), client.packet().to_vec()));
    }
    while deliveries.join_next().await.is_some() {}
}

async fn deliver_or_cut(port: Arc<Port>, server: Arc<Server>, client: IpAddr, packet: Vec<u8>) {
    let limits = port.admission.limits();
    let received = boottime();
    let delivery = timeout(limits.connect_timeout, deliver(&port, &server, &packet, &limits)).await;
    if !matches!(delivery, Ok(Ok(()))) && !port.may_cancel(&server) {
        let member = &server.backend.name;
        let sessions = server.cut_waiting(client, received);
        if sessions > 0 || port.admission.may_warn() {
            tracing::warn!(
                port = %port.name, %member, %client, sessions,
                "the proxy cut the client's waiting sessions instead of forwarding its cancel request, because no agent confirms the primary"
            );
        }
    }
}

/// Waits for a missing confirmation, so that a late heartbeat or a restart of the agent ends no session.
async fn deliver(port: &Port, server: &Arc<Server>, packet: &[u8], limits: &Limits) -> io::Result<()> {
    while !server.is_cut() {
        if port.may_cancel(server) {
            let _permit = server.cancel_permits.acquire().await;
            let mut stream = server.connect(limits).await?;
            if port.may_cancel(server) {
                stream.write_all(packet).await?;
                return stream.read(&mut [0]).await.map(drop);
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}
