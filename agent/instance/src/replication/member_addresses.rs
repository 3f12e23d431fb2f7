//! Tracks the addresses of the other members, which `pg_hba.conf` admits for replication and rewind.
//!
//! A member may connect from another address than it advertises, so each one also publishes the local addresses that its
//! routing table selects for the others. Host names are resolved here: in `pg_hba.conf` they would need reverse DNS.

use crate::context::Context;
use futures_util::future::join_all;
use primacy_member::host::clock::{duration, tick};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::status::{self, Writer};
use primacy_os::{files, format};
use primacy_postgres::Instant;
use primacy_store::records::addresses::{self, Addresses};
use primacy_store::records::directory::Member;
use primacy_store::records::member_key::field;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

const REFRESH: Duration = Duration::from_secs(1);
const DNS_TIMEOUT: Duration = Duration::from_secs(2);
const DNS_TTL: Duration = Duration::from_secs(5);

/// The contents of [`addresses::FILE`], for a start or a command while etcd is unreachable.
#[derive(Default, Deserialize, Serialize)]
struct Cache<T> {
    members: T,
    #[serde(default)]
    urls: Addresses,
}

#[derive(Deserialize, Serialize)]
struct Peer {
    host: String,
    /// The addresses of `host`.
    advertised: BTreeSet<IpAddr>,
    /// The source addresses that the member has published.
    sources: BTreeSet<IpAddr>,
    #[serde(skip)]
    resolved: Option<Instant>,
    #[serde(skip, default = "Instant::now")]
    seen: Instant,
}

impl Peer {
    fn new(host: String) -> Peer {
        Peer {
            host,
            advertised: BTreeSet::new(),
            sources: BTreeSet::new(),
            resolved: None,
            seen: Instant::now(),
        }
    }

    /// Resolves `host` unless the last answer is recent. While DNS fails, the last answer stays valid.
    async fn resolve(&mut self) {
        if self.resolved.is_some_and(|at| at.elapsed() < DNS_TTL) {
            return;
        }
        if let Ok(Ok(found)) = timeout(DNS_TIMEOUT, primacy_net::resolve(&self.host, 0)).await {
            self.advertised = found.iter().map(|address| address.ip().to_canonical()).collect();
        }
        self.resolved = Some(Instant::now());
    }
}

struct Tracker {
    ctx: Context,
    cache: PathBuf,
    known: BTreeMap<String, Peer>,
    /// All members, including those that have been absent for long.
    urls: Addresses,
    routes: Routes,
}

/// Passes the cached addresses to the adapter, and starts a task that keeps them current.
pub(crate) fn track(ctx: Context) {
    let cache = ctx.run_dir.join(addresses::FILE);
    let Cache { members: known, urls } =
        format::decode(&std::fs::read(&cache).unwrap_or_default()).unwrap_or_default();
    let tracker = Tracker { ctx, cache, known, urls, routes: Routes::default() };
    tracker.ctx.postgres.set_member_addresses(tracker.addresses());
    let topic = tracker.ctx.status.addresses.writer();
    topic.update(|known| known.others = tracker.addresses());
    spawn_permanent(tracker.run(topic));
}

impl Tracker {
    async fn run(mut self, topic: Writer<status::Addresses>) {
        let changed = self.ctx.directory.member_changed.clone();
        let mut applied = None;
        let mut cached = Vec::new();
        let mut failed = false;
        loop {
            tokio::select! {
                () = changed.notified() => {}
                () = tick(REFRESH) => {}
            }
            let members = self.published();
            if members.is_empty() {
                // The member keys have not been read from etcd yet, or this member's own key would be among
                // them.
                continue;
            }
            self.update_urls();
            self.update(members).await;
            let addresses = self.addresses();
            topic.set(status::Addresses { own: self.own_sources(), others: addresses.clone() });
            if applied.as_ref() != Some(&addresses) {
                self.ctx.postgres.set_member_addresses(addresses.clone());
                let result = self.ctx.postgres.refresh_hba().await;
                if !std::mem::replace(&mut failed, result.is_err())
                    && let Err(error) = &result
                {
                    tracing::warn!(%error, "could not write the members' addresses to pg_hba.conf; retrying");
                }
                applied = matches!(result, Ok(true)).then_some(addresses);
            }
            // An empty file says that there is no other member, which a store that has lost its keys cannot show.
            if self.urls.is_empty() && self.ctx.with_node(|node| node.view().lease.is_some()) != Some(true) {
                continue;
            }
            let text =
                format::encode(&Cache { members: &self.known, urls: self.urls.clone() }).unwrap_or_default();
            if text != cached && files::write(self.cache.clone(), text.clone()).await.is_ok() {
                cached = text;
            }
        }
    }

    /// Publishes this member's addresses once it has data, and records those of the others.
    fn update_urls(&mut self) {
        let settings = self.ctx.settings();
        let (key, note) = addresses::note(&settings);
        let Some(node) = self.ctx.status.node() else { return };
        let view = node.view();
        if node.instance().data().is_some() && view.members.contains_key(&settings.name) {
            self.ctx.status.note(key, note);
        }
        let contents = self.ctx.directory.get();
        let stored = addresses::in_store(&contents, view);
        // A store without a leader may have been wiped, and then lacks members that still exist.
        if contents.leader.is_some() && view.lease.is_some() {
            self.urls.retain(|name, _| stored.contains_key(name));
        }
        self.urls = addresses::merge(stored, std::mem::take(&mut self.urls));
        self.urls.remove(settings.name.as_str());
    }

    /// The host and the source addresses in each member key.
    fn published(&self) -> BTreeMap<String, Option<(String, BTreeSet<IpAddr>)>> {
        let read = |member: &Member| {
            let sources = member.get(field::SOURCE_ADDRESSES).known();
            Some((member.address()?.host, sources.unwrap_or_default()))
        };
        self.ctx.directory.get().members.iter().map(|(name, member)| (name.clone(), read(member))).collect()
    }

    async fn update(&mut self, members: BTreeMap<String, Option<(String, BTreeSet<IpAddr>)>>) {
        let settings = self.ctx.settings();
        for (name, member) in members.into_iter().filter(|(name, _)| name.as_str() != settings.name.as_str())
        {
            let Some((host, sources)) = member else { continue };
            let known = self.known.remove(&name).filter(|peer| peer.host == host);
            let peer = Peer { sources, seen: Instant::now(), ..known.unwrap_or_else(|| Peer::new(host)) };
            self.known.insert(name, peer);
        }
        // Forget members that have been absent for long, except in maintenance mode, where a standby keeps
        // replicating even if its agent is stopped or cannot reach etcd.
        if !self.ctx.in_maintenance() {
            let grace = duration(settings.slots.member_ttl.max(settings.core.ttl));
            self.known.retain(|_, peer| peer.seen.elapsed() < grace);
        }
        // The REST API may have another name, which is first needed during a fault.
        for endpoint in self.ctx.directory.get().members.values().filter_map(Member::api_endpoint) {
            if primacy_net::known(&endpoint.address.host, 0).is_empty() {
                primacy_net::refresh(&endpoint.address.host);
            }
        }
        join_all(self.known.values_mut().map(Peer::resolve)).await;
    }

    fn addresses(&self) -> BTreeSet<IpAddr> {
        let mut all: BTreeSet<_> =
            self.known.values().flat_map(|peer| &peer.advertised | &peer.sources).collect();
        // A connection to any address in 127.0.0.0/8 comes from 127.0.0.1. Admit that address explicitly,
        // because a member's agent may not publish its source address.
        if all.iter().any(|address| address.is_ipv4() && address.is_loopback()) {
            all.insert(Ipv4Addr::LOCALHOST.into());
        }
        all
    }

    fn own_sources(&mut self) -> BTreeSet<IpAddr> {
        let targets = self.known.values().flat_map(|peer| &peer.advertised);
        let routed = targets.filter_map(|target| self.routes.source_for(*target));
        let settings = self.ctx.settings();
        let advertised = settings.postgres.connect.host.parse().ok();
        let all = routed.chain(settings.source_addresses.iter().copied());
        all.filter(|address| Some(*address) != advertised).collect()
    }
}

/// Queries the routing table, with one UDP socket for each address family. Connecting such a socket sends no packet.
#[derive(Default)]
struct Routes([Option<UdpSocket>; 2]);

impl Routes {
    /// The local address of a connection to `target`.
    fn source_for(&mut self, target: IpAddr) -> Option<IpAddr> {
        let any: IpAddr =
            if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let slot = &mut self.0[usize::from(target.is_ipv6())];
        // A socket keeps its local address until it is disconnected.
        let reused = slot.take().filter(|socket| rustix::net::connect_unspec(socket).is_ok());
        let socket = slot.insert(reused.or_else(|| UdpSocket::bind((any, 0)).ok())?);
        socket.connect((target, 5432)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    }
}
