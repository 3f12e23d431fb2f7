//! I58: if `synchronous_cross_site` asks for remote standbys, the cluster stays able to lose the leader's site.
//!
//! - A leader keeps a quorum record that the other sites can elect from, while enough of its remote standbys stream.
//! - With `remote_only` and `local_only`, commits wait for no other standby.
//! - A healthy cluster has such a record if it has a remote standby, and lists a local standby if it can spare a remote one.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::host::Message;
use primacy_core::Name;
use primacy_core::instance::Instance;
use primacy_core::policy::sites::CrossSite;
use primacy_core::quorum::Quorum;
use primacy_core::store::{Record, Request, Txn};

/// In a model, a request that has not stalled was sent by the present state of its node. A seeded run calls [`check_write`].
pub(super) fn check(world: &World) -> Option<String> {
    world.setup.cross_site().filter(|_| world.setup.instant)?;
    world.flights.iter().filter(|envelope| !envelope.stalled).find_map(|envelope| match &envelope.message {
        Message::Ask(_, Request::Transact(txn)) => check_write(world, envelope.host, txn),
        _ => None,
    })
}

/// Checks a transaction that `host` has just sent.
pub(crate) fn check_write(world: &World, host: HostId, txn: &Txn) -> Option<String> {
    let next = txn
        .put
        .iter()
        .find_map(|record| if let Record::Quorum(next) = record { Some(next) } else { None })?;
    let mode = world.setup.cross_site()?;
    let node = world.hosts[usize::from(host)].node().filter(|node| node.config().acks > 0)?;
    let Instance::Primary { followers, .. } = node.instance() else { return None };
    let stored = node.view().quorum_record.as_ref()?;
    let me = world.setup.name(host);
    let is_new = |name: &Name| stored.epoch != next.epoch || !stored.quorum.members.contains_key(name);
    let is_forbidden =
        |name: &Name| world.setup.host(name).is_some_and(|it| !world.setup.site_permits(host, it));
    if let Some(name) =
        next.quorum.members.keys().find(|name| next.quorum.acks > 0 && is_new(name) && is_forbidden(name))
    {
        return Some(format!("{me} makes {name} a synchronous standby against {}", mode.name()));
    }
    let is_working = |name: &Name| {
        let member = node.view().members.get(name);
        followers.contains_key(name)
            && member
                .is_some_and(|it| it.may_acknowledge() && stored.quorum.members.get(name) == Some(&it.copy))
    };
    let working = remote_members(world, host, &stored.quorum).filter(|name| is_working(name)).count();
    let has_no_reason =
        stored.epoch == next.epoch && working >= node.config().acks && node.config().sync_lag_max == 0;
    let is_harmful = survives(world, host, &stored.quorum) && !survives(world, host, &next.quorum);
    (mode.wants_remote() && has_no_reason && is_harmful).then(|| {
        format!(
            "{me} replaces the quorum {} by {}, although its remote standbys stream; the loss of its site would need an operator",
            stored.quorum.sync_standbys(),
            next.quorum.sync_standbys()
        )
    })
}

/// Checks the quorum record of an otherwise healthy cluster. `standbys` may acknowledge commits, and stream from the `primary`.
pub(super) fn check_healthy(world: &World, primary: HostId, standbys: &[HostId]) -> Result<(), String> {
    let wants_remote = world.setup.cross_site().is_some_and(CrossSite::wants_remote);
    let is_synchronous = world.hosts[usize::from(primary)].node().is_some_and(|node| node.config().acks > 0);
    let has_remote = standbys.iter().any(|host| world.setup.is_in_other_site(primary, *host));
    let Some(record) =
        world.store.view.quorum_record.as_ref().filter(|_| wants_remote && is_synchronous && has_remote)
    else {
        return Ok(());
    };
    if !survives(world, primary, &record.quorum) {
        return Err(format!(
            "the other sites cannot elect a leader from the quorum {} (I58)",
            record.quorum.sync_standbys()
        ));
    }
    let is_listed = |host: &HostId| record.quorum.members.contains_key(world.setup.name(*host));
    let lists_local = standbys.iter().any(|host| world.setup.shares_site(primary, *host) && is_listed(host));
    if has_local_successor(world, primary, standbys) && !lists_local {
        return Err("no standby in the primary's site is electable (I58)".to_owned());
    }
    Ok(())
}

/// Whether the commits of a healthy cluster wait for one more standby, so that a local one is electable.
pub(super) fn has_local_successor(world: &World, primary: HostId, standbys: &[HostId]) -> bool {
    let Some(config) = world.hosts[usize::from(primary)].node().map(|node| node.config()) else {
        return false;
    };
    let remote = standbys.iter().filter(|host| world.setup.is_in_other_site(primary, **host)).count();
    world.setup.cross_site() == Some(CrossSite::PreferRemote)
        && !config.chosen
        && (1..remote).contains(&config.acks)
        && standbys.iter().any(|host| world.setup.shares_site(primary, *host))
}

fn remote_members<'a>(
    world: &'a World,
    leader: HostId,
    quorum: &'a Quorum,
) -> impl Iterator<Item = &'a Name> {
    let is_remote = move |name: &&Name| {
        world.setup.host(name).is_some_and(|host| world.setup.is_in_other_site(leader, host))
    };
    quorum.members.keys().filter(is_remote)
}

/// Whether the listed standbys outside the other sites are too few to acknowledge a commit.
pub(crate) fn survives(world: &World, leader: HostId, quorum: &Quorum) -> bool {
    let remote = remote_members(world, leader, quorum).count();
    remote > 0 && quorum.members.len() - remote < quorum.acks
}
