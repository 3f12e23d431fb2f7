//! One client connection, from accept to close.

use crate::admission::{Newcomer, Slot};
use crate::balancer::Port;
use crate::cancel;
use crate::client::{Client, Stop};
use crate::dial::{self, Established};
use crate::relay::Relay;
use crate::server::Assignment;
use crate::settings::Limits;
use crate::wire::Kind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long a connection waits at `max_connections`. A client that disconnects and reconnects would otherwise be
/// refused while the server is still closing its previous session.
const SLOT_WAIT: Duration = Duration::from_millis(250);

/// Serves an accepted connection.
pub(crate) async fn serve(
    port: Arc<Port>,
    stream: std::net::TcpStream,
    address: SocketAddr,
    arrival: (Newcomer, oneshot::Receiver<()>),
) {
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    // The startup state is several times larger than an established session, so it is freed separately.
    let Some((mut relay, assignment, _slot)) = Box::pin(start(&port, stream, address, arrival)).await else {
        return;
    };
    if relay.run(&assignment.session).await {
        port.count(|stats| stats.cut_total += 1);
    }
}

async fn start(
    port: &Arc<Port>,
    stream: TcpStream,
    address: SocketAddr,
    (newcomer, evicted): (Newcomer, oneshot::Receiver<()>),
) -> Option<(Relay, Assignment, Slot)> {
    let limits = port.admission.limits();
    let mut client = Client::new(stream, address);
    let slot = tokio::select! {
        biased;
        slot = admit(port, &mut client, &limits) => slot?,
        _ = evicted => {
            port.count(|stats| stats.invalid_total += 1);
            return None;
        }
    };
    drop(newcomer);
    match dial::establish(port, &mut client, &limits).await {
        Ok(Some(Established { assignment, stream, answer })) => {
            return Some((Relay::new(client.into_parts(), (stream, answer)), assignment, slot));
        }
        Ok(None) => cancel::forward(port, &client).await,
        Err(stop) => turn_away(port, &mut client, &limits, stop).await,
    }
    None
}

/// Reads the first packet and takes a session slot. Returns `None` if the connection has been dealt with.
async fn admit(port: &Arc<Port>, client: &mut Client, limits: &Limits) -> Option<Slot> {
    match client.read_packet(limits.startup_timeout).await {
        Ok(Kind::Cancel) => cancel::forward(port, client).await,
        Ok(_) => match timeout(SLOT_WAIT, port.admission.session()).await {
            Ok(slot) => return Some(slot),
            Err(_) => turn_away(port, client, limits, Stop::Full).await,
        },
        Err(stop) => client.refuse(port, stop).await,
    }
    None
}

/// Refuses a client, unless declining encryption reveals that it only wants to cancel a query.
async fn turn_away(port: &Arc<Port>, client: &mut Client, limits: &Limits, stop: Stop) {
    if !matches!(stop, Stop::Closed) {
        // A client that requires encryption leaves here, and is counted as refused all the same.
        let _ = client.decline_encryption(limits.startup_timeout).await;
    }
    if client.kind == Some(Kind::Cancel) {
        cancel::forward(port, client).await;
    } else {
        client.refuse(port, stop).await;
    }
}
