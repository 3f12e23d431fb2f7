//! Finds the other members of a Patroni cluster, and the state of their Patroni.

use super::source::Source;
use futures_util::future::join_all;
use primacy_core::Name;
use primacy_core::policy::adopt::running::{Manager, Peer};
use primacy_member::settings::{Address, Endpoint};
use primacy_postgres::adoption::RunningServer;
use primacy_postgres::slot_name;
use primacy_store::peer::contact::Port;
use std::collections::BTreeMap;

/// The state of the program that serves a member's REST port. No request is sent, so TLS or authentication settings
/// cannot hide it.
pub(super) async fn manager_at(address: &Address) -> Manager {
    match Port::probe(address).await {
        Port::Open => Manager::Running,
        Port::Closed => Manager::Stopped,
        Port::Unknown(_) => Manager::Unreachable,
    }
}

/// Like [`manager_at`], for the URL in a key. Without a key no Patroni runs, because it would renew one.
async fn manager(api_url: Option<&str>) -> Manager {
    match api_url.map(Endpoint::from_url) {
        Some(Some(endpoint)) => manager_at(&endpoint.address).await,
        Some(None) => Manager::Unreachable,
        None => Manager::Stopped,
    }
}

/// Every other member of which the store or the primary has a trace.
pub(super) async fn peers(
    source: &Source,
    server: &RunningServer,
    excluded: &[String],
) -> BTreeMap<Name, Peer> {
    let me = source.settings.name.as_str();
    let mut known = source.keys.known_members();
    known.insert(me.to_owned(), None);
    if !server.in_recovery {
        // A member that is down and whose key has expired is known only by the name of its slot.
        let slots = &source.keys.member_slots() | &server.idle_slots;
        let slots = slots.iter().filter(|slot| !source.settings.slots.permanent.contains(*slot));
        for name in server.standbys.keys().chain(slots).filter(|name| !name.starts_with("primacy_")) {
            if known.keys().all(|member| slot_name(member) != slot_name(name)) {
                known.insert(name.clone(), None);
            }
        }
    }
    known.remove(me);
    let managers = join_all(known.values().map(|url| manager(url.as_deref()))).await;
    let mut registrations = source.keys.registrations();
    let peer = |(name, manager): (String, Manager)| {
        let registration = registrations.remove(&name).map(|registration| registration.standby);
        let streaming = server.standbys.get(&name) == Some(&true);
        let excluded = excluded.iter().any(|other| slot_name(other) == slot_name(&name));
        (Name::from(name.as_str()), Peer { manager, registration, streaming, excluded })
    };
    known.into_keys().zip(managers).map(peer).collect()
}
