//! Watches the local address at which PostgreSQL is reached, and tells the node while it is missing.

use crate::context::Context;
use primacy_core::policy::address::{LocalAddress, Standbys, Verdict};
use primacy_core::policy::topology::Upstream;
use primacy_core::{Input, Name, Node, Span};
use primacy_member::host::clock::{IDLE_TICK, tick};
use primacy_member::log::standing;
use primacy_member::settings::Address;
use primacy_store::peer::contact::Port;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Runs until the agent exits.
pub(super) async fn watch(ctx: Context) {
    let address = ctx.settings().postgres.connect.clone();
    let mut watched = local_addresses(&address).await;
    let mut found = LocalAddress::Present;
    let mut logged = Verdict::Continue;
    loop {
        tick(IDLE_TICK).await;
        let verdict = ctx.with_node(Node::address_verdict).unwrap_or_default();
        if std::mem::replace(&mut logged, verdict) != verdict {
            log(verdict, &address);
        }
        if verdict == Verdict::AcceptChange {
            watched = local_addresses(&address).await;
        }
        let was_present = found == LocalAddress::Present;
        found = if !watched.iter().any(|it| is_gone(it.local)) {
            LocalAddress::Present
        } else {
            if was_present {
                // This cannot wait for the connection attempt, because the standbys count as lost after 5 s.
                ctx.status.tell(Input::Address(LocalAddress::Changed, standbys(&ctx)));
            }
            let is_published = watched.iter().all(|it| it.is_published && is_gone(it.local));
            if is_published && Port::probe(&address).await != Port::Open {
                LocalAddress::Lost
            } else {
                LocalAddress::Changed
            }
        };
        if !was_present || found != LocalAddress::Present {
            ctx.status.tell(Input::Address(found, standbys(&ctx)));
        }
    }
}

fn log(verdict: Verdict, address: &Address) {
    if matches!(verdict, Verdict::Unreachable | Verdict::HandOver) {
        tracing::error!(
            standing = "address",
            "this host's address has changed, and PostgreSQL cannot be reached at {address}; restore the address, or \
             correct the configuration and restart the agent"
        );
    } else {
        standing::resolve("address");
    }
}

struct Watched {
    local: IpAddr,
    /// False behind NAT, where `local` is the source address of the route to the published one.
    is_published: bool,
}

/// Waits until `published` can be resolved and has a route.
async fn local_addresses(published: &Address) -> Vec<Watched> {
    let watch = |to: SocketAddr| {
        let any = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let local = route(to.ip(), to).or_else(|_| route(any, to)).ok()?;
        Some(Watched { local, is_published: local == to.ip() })
    };
    loop {
        let resolved = primacy_net::resolve(&published.host, published.port).await;
        let found: Vec<_> = resolved.into_iter().flatten().filter_map(watch).collect();
        if !found.is_empty() {
            return found;
        }
        tick(IDLE_TICK * 30).await;
    }
}

/// The source address of a route. No packet is sent. Binding alone would always succeed with `ip_nonlocal_bind`.
fn route(from: IpAddr, to: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Other errors, such as a lack of file descriptors, say nothing about the address.
fn is_gone(local: IpAddr) -> bool {
    route(local, (local, 1).into()).is_err_and(|error| {
        matches!(error.kind(), ErrorKind::AddrNotAvailable | ErrorKind::NetworkUnreachable)
    })
}

fn standbys(ctx: &Context) -> Standbys {
    let names = ctx.with_node(successors).unwrap_or_default();
    let directory = ctx.directory.get();
    let mut reports = directory.members.values().filter(|it| it.role == "replica").map(|it| it.as_report());
    if !names.iter().filter_map(|name| directory.members.get(name.as_str())).any(|it| it.state == "running") {
        Standbys::Absent
    } else if reports.any(|it| it.receiving && it.upstream == Upstream::Leader) {
        Standbys::Streaming
    } else {
        Standbys::Disconnected
    }
}

/// The members to which the node would give up a server that does not work.
fn successors(node: &Node) -> Vec<Name> {
    let may_hand_over = node.lease().is_some() && !node.is_paused() && node.config().health_age > Span::ZERO;
    let listed = node
        .view()
        .quorum_record
        .iter()
        .filter(|_| may_hand_over)
        .flat_map(|rule| rule.quorum.members.keys());
    // Until this leader is activated, the record is that of its predecessor.
    let others = listed.filter(|name| **name != node.config().me);
    others.filter(|name| node.view().members.get(*name).is_some_and(|it| it.priority > 0)).cloned().collect()
}
