//! Watches the local address at which PostgreSQL is reached, and applies the [`Reachability`] policy.

use crate::config::Address;
use crate::host::clock::{IDLE_TICK, now, tick};
use crate::instance::context::Context;
use crate::peer::contact::Port;
use crate::telemetry::standing;
use primacy_core::policy::address::{LocalAddress, Reachability, Standbys, Verdict};
use primacy_core::policy::topology::Upstream;
use primacy_core::{Name, Node, Span};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use tokio::net::lookup_host;
use tokio::sync::watch;

/// The result of the last check.
#[derive(Clone, Copy, Default)]
pub struct Finding {
    pub verdict: Verdict,
    /// The address is missing, and a standby could take over.
    pub may_hand_over: bool,
}

/// Starts a task that runs until the agent exits.
pub fn start(ctx: Context) -> watch::Receiver<Finding> {
    let (sender, receiver) = watch::channel(Finding::default());
    tokio::spawn(run(ctx, sender));
    receiver
}

async fn run(ctx: Context, latest: watch::Sender<Finding>) {
    let address = ctx.settings().postgres.connect.clone();
    let (mut watched, mut policy) = (local_addresses(&address).await, Reachability::default());
    loop {
        tick(IDLE_TICK).await;
        let is_missing = watched.iter().any(|it| is_gone(it.local));
        // This cannot wait for the connection attempt, because `wal_sender_timeout` is running.
        let may_hand_over = is_missing && standbys(&ctx) != Standbys::Absent;
        latest.send_modify(|finding| finding.may_hand_over = may_hand_over);
        let found = if !is_missing {
            LocalAddress::Present
        } else if watched.iter().all(|it| it.is_published && is_gone(it.local))
            && Port::probe(&address).await != Port::Open
        {
            LocalAddress::Lost
        } else {
            LocalAddress::Changed
        };
        let verdict = policy.observe(now(), found, standbys(&ctx));
        if latest.send_replace(Finding { verdict, may_hand_over }).verdict == verdict {
            continue;
        }
        if matches!(verdict, Verdict::Unreachable | Verdict::HandOver) {
            tracing::error!(
                standing = "address",
                "this host's address has changed, and PostgreSQL cannot be reached at {address}; restore the address, or \
                 correct the configuration and restart the agent"
            );
        } else {
            standing::resolve("address");
        }
        if verdict == Verdict::AcceptChange {
            (watched, policy) = (local_addresses(&address).await, Reachability::default());
        }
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
        let resolved = lookup_host((published.host.as_str(), published.port)).await;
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
    let (names, directory) = (ctx.with_node(successors).unwrap_or_default(), ctx.directory.get());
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
    let listed =
        node.view().rule.iter().filter(|_| may_hand_over).flat_map(|rule| rule.quorum.members.keys());
    listed.filter(|name| node.view().members.get(*name).is_some_and(|it| it.priority > 0)).cloned().collect()
}
