//! Finds the synchronous standbys of a lost site sooner than their silence does, so that commits turn to the remaining ones.
//!
//! A remote standby counts as disconnected if its host answers no connection request, and it has not flushed the WAL that it
//! lacked before. A slow standby therefore stays synchronous.

use crate::context::Context;
use futures_util::future::select_ok;
use primacy_core::policy::sites::{Home, UNREACHABLE_AFTER, WATCH_INTERVAL};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Input, Lsn, Name, Span};
use primacy_member::settings::Address;
use primacy_member::status::StatusHandle;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The number of connection requests. TCP would repeat a lost one only after a second.
const ATTEMPTS: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Host {
    /// Connection requests are on their way.
    Asked,
    /// It answered none while the standby had flushed this much.
    Silent(Lsn),
}

/// The hosts of the standbys for which commits wait. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct LostSites {
    hosts: Arc<Mutex<BTreeMap<Name, Host>>>,
    found: Arc<Notify>,
    /// At the last probe, commits waited for a standby that is replaced early.
    is_watching: Arc<AtomicBool>,
}

impl LostSites {
    /// Removes the lost standbys from `connected`, and asks the hosts of the others that lack WAL up to `end`.
    pub(super) fn filter(
        &self,
        ctx: &Context,
        connected: &mut BTreeMap<Name, Lsn>,
        acks: &SyncStandbys,
        end: Lsn,
    ) {
        let sites = ctx.with_node(|node| node.cluster().sites.clone()).flatten();
        let settings = ctx.settings();
        let home = sites.as_deref().and_then(|sites| Home::of(sites, &settings.name));
        let is_watched = |name: &Name| home.is_some_and(|home| home.replaces_early(name));
        self.is_watching.store(acks.members.iter().any(is_watched), Ordering::Relaxed);
        let mut hosts = self.lock();
        hosts.retain(|name, host| {
            *host == Host::Asked
                || is_watched(name) && connected.get(name).map(|lsn| Host::Silent(*lsn)) == Some(*host)
        });
        connected.retain(|name, _| !matches!(hosts.get(name), Some(Host::Silent(_))));
        for (name, flushed) in connected
            .iter()
            .filter(|(name, flushed)| **flushed < end && acks.members.contains(*name) && is_watched(name))
        {
            let endpoint =
                ctx.directory.get().last_seen.get(name.as_str()).and_then(|key| key.api_endpoint());
            if let Some(endpoint) = endpoint.filter(|_| !hosts.contains_key(name)) {
                hosts.insert(name.clone(), Host::Asked);
                tokio::spawn(self.clone().ask(ctx.status.clone(), name.clone(), endpoint.address, *flushed));
            }
        }
    }

    /// The longest time between two probes of a primary, if it must notice a lost site.
    pub(super) fn interval(&self) -> Option<Span> {
        self.is_watching.load(Ordering::Relaxed).then_some(WATCH_INTERVAL)
    }

    /// Returns when a host has been silent, so that the next probe should not wait.
    pub(super) async fn found(&self) {
        self.found.notified().await;
    }

    async fn ask(self, status: StatusHandle, name: Name, address: Address, flushed: Lsn) {
        if answers(&address).await {
            self.lock().remove(&name);
        } else {
            status.tell(Input::HostUnreachable(name.clone()));
            self.lock().insert(name, Host::Silent(flushed));
            self.found.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Name, Host>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the host accepts or refuses a connection.
async fn answers(address: &Address) -> bool {
    let limit = Duration::from_micros(UNREACHABLE_AFTER.0);
    let attempt = |number: u32| {
        Box::pin(async move {
            sleep(limit / (ATTEMPTS + 1) * number).await;
            match primacy_net::connect(&address.host, address.port).await {
                Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error),
                Ok(_) | Err(_) => Ok(()),
            }
        })
    };
    let answer = timeout(limit, select_ok((0..ATTEMPTS).map(attempt))).await;
    answer.is_ok_and(|answer| answer.is_ok())
}
