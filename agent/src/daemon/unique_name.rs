//! Refuses to start while another agent runs under this member's name.
//!
//! The check only reports a mistake early. Safety does not depend on it, because the leader lease belongs to
//! one agent process, so the agent starts whenever the other one cannot be confirmed.

use super::live_upgrade::Held;
use anyhow::bail;
use primacy_core::Name;
use primacy_member::host::machine;
use primacy_member::http;
use primacy_member::settings::{Endpoint, Settings};
use primacy_store::StoreClient;
use primacy_store::backend::Backend as _;
use primacy_store::records::snapshot::Snapshot;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::time::timeout;

/// An unreachable etcd must not delay the start: a leader's agent has to resume before its kill deadline.
const STORE_TIMEOUT: Duration = Duration::from_millis(700);

/// How long the agent that the member key names may take to answer.
const AGENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the address in the key of member `name`, which is this member's present or former name, answers
/// as that member of this cluster. Call it before the key is written and before the REST API is served.
pub(super) async fn check(
    client: &StoreClient,
    settings: &Settings,
    held: &Held,
    name: &Name,
) -> anyhow::Result<()> {
    let Some(endpoint) = published_endpoint(client, name, held).await else { return Ok(()) };
    let listening = held.rest.local_addr()?;
    if timeout(AGENT_TIMEOUT, answers_as_member(&endpoint, settings, name, listening)).await == Ok(true) {
        bail!(
            "another agent, at {endpoint}, already runs as member {name} of cluster {}; correct the name on \
             the host that has the wrong one, and restart its agent",
            settings.scope
        );
    }
    Ok(())
}

/// The REST endpoint in the key of member `name`. `None` after a live upgrade and on the leader's machine,
/// where an exit would leave a running primary to be fenced.
async fn published_endpoint(client: &StoreClient, name: &Name, held: &Held) -> Option<Endpoint> {
    if held.predecessor.is_some() {
        return None;
    }
    let snapshot = timeout(STORE_TIMEOUT, Snapshot::read(&client.strict())).await.ok()?.ok()?;
    let machine = machine::id(&held.run_dir).ok()?;
    let leads =
        snapshot.view.lease.as_ref().is_some_and(|lease| {
            lease.holder == *name && lease.machine == machine && lease.released.is_none()
        });
    snapshot.contents.members.get(name.as_str()).filter(|_| !leads)?.api_endpoint()
}

async fn answers_as_member(
    endpoint: &Endpoint,
    settings: &Settings,
    name: &Name,
    listening: SocketAddr,
) -> bool {
    let Ok(addresses) = primacy_net::resolve(&endpoint.address.host, endpoint.address.port).await else {
        return false;
    };
    // After a restart the key names this agent's own socket, which would not answer until the timeout.
    if addresses.into_iter().any(|address| reaches(address, listening)) {
        return false;
    }
    // The address may have been reassigned to another member or cluster.
    http::member_status(&settings.rest, endpoint)
        .await
        .is_some_and(|status| status.is_of(&settings.scope, name.as_str()))
}

/// Whether a connection to `address` arrives at the local socket that is bound to `listening`.
fn reaches(address: SocketAddr, listening: SocketAddr) -> bool {
    let is_local = || UdpSocket::bind((address.ip(), 0)).is_ok();
    address.port() == listening.port()
        && (address.ip() == listening.ip() || (listening.ip().is_unspecified() && is_local()))
}

#[cfg(test)]
mod tests {
    use super::reaches;

    #[test]
    fn recognizes_the_own_socket() {
        for (address, listening, own) in [
            ("127.0.0.1:8008", "127.0.0.1:8008", true),
            ("127.0.0.1:8008", "0.0.0.0:8008", true),
            ("127.0.0.1:8008", "127.0.0.1:8009", false),
            ("127.0.0.2:8008", "127.0.0.1:8008", false),
        ] {
            let [address, listening] = [address, listening].map(|text| text.parse().expect("an address"));
            assert_eq!(reaches(address, listening), own, "{address} {listening}");
        }
    }
}
