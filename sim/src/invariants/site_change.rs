//! I57: `promote-cluster` and `demote-cluster` tell the truth about what they lose.
//!
//! An operator can run them at any time, and finds the other site in any state. The check therefore asks the
//! core about each such state, and compares its judgement with the WAL that the two sites really have.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Data;
use primacy_core::instance;
use primacy_core::policy::site_change::{Demotion, Promotion, Server, Severity, Upstream};
use primacy_core::policy::standby_cluster::has_written;

/// What the command finds at the other site.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Found {
    Writable,
    /// It was demoted, so its WAL ends with a shutdown checkpoint.
    Demoted,
    /// It has crashed.
    Stopped,
    /// It is writable, but does not answer.
    Unreached,
    /// It was demoted, and this cluster knows only its archive.
    Archive,
}

/// The WAL of the two sites.
struct Sites<'a> {
    remote: HostId,
    leader: HostId,
    ours: &'a Data,
    theirs: &'a Data,
}

/// Reports a judgement that hides a loss, or that asks for consent to a planned switch of sites.
pub(crate) fn check(world: &World) -> Option<String> {
    let remote = world.setup.remote_site()?;
    let record = world.store.view.quorum_record.as_ref()?;
    let leader = world.setup.host(&record.leader)?;
    let data = |host: HostId| world.hosts[usize::from(host)].postgres.data.as_ref();
    let sites = Sites { remote, leader, ours: data(leader)?, theirs: data(remote)? };
    if world.is_standby_cluster() { check_promotion(world, &sites) } else { check_demotion(world, &sites) }
}

fn check_promotion(world: &World, sites: &Sites<'_>) -> Option<String> {
    let has_everything = contains(sites.ours, sites.theirs);
    let own = described(sites.ours);
    let mut facts = Promotion::new(own.system, own.position.lsn);
    facts.is_own_timeline = has_written(&world.store.view, &own);
    facts.has_diverged = world.has_diverged(sites.leader, sites.remote);
    facts.own = Some(own);
    let is_on_their_timeline = sites.ours.timeline().is_some_and(|timeline| timeline.by == sites.remote);
    for found in [Found::Writable, Found::Demoted, Found::Stopped, Found::Unreached, Found::Archive] {
        let is_demoted = matches!(found, Found::Demoted | Found::Archive);
        // The demotion of this cluster has ended its own WAL with a shutdown checkpoint.
        facts.has_shutdown = (is_demoted && has_everything) || !is_on_their_timeline && facts.is_own_timeline;
        facts.upstreams = upstreams(found, sites.theirs);
        let risk = facts.risk();
        let is_writable = matches!(found, Found::Writable | Found::Unreached);
        if risk.is_permitted() && is_writable {
            return Some(format!("a promotion needs no consent beside a writable site: {}", risk.text));
        }
        if risk.severity == Severity::Lossless && !has_everything {
            return Some(format!(
                "a promotion loses WAL of the other site ({found:?}), but says: {}",
                risk.text
            ));
        }
        let is_planned = found == Found::Demoted && sites.ours.timelines == sites.theirs.timelines;
        if is_planned && has_everything && risk.severity != Severity::Lossless {
            return Some(format!("a promotion loses nothing, but says: {}", risk.text));
        }
    }
    None
}

fn check_demotion(world: &World, sites: &Sites<'_>) -> Option<String> {
    let mut facts = Demotion { own: Some(described(sites.ours)), ..Demotion::default() };
    for found in [Found::Writable, Found::Demoted, Found::Stopped, Found::Unreached] {
        facts.upstreams = upstreams(found, sites.theirs);
        let risk = facts.risk();
        if risk.is_permitted() && has_replaced(world, sites) {
            return Some(format!(
                "a demotion follows the site that this cluster has replaced: {}",
                risk.text
            ));
        }
        let has_one_history = contains(sites.ours, sites.theirs) || contains(sites.theirs, sites.ours);
        if risk.severity == Severity::Lossless && !(found == Found::Demoted && has_one_history) {
            return Some(format!(
                "the other site ({found:?}) cannot get all WAL, but a demotion says: {}",
                risk.text
            ));
        }
    }
    None
}

/// Whether this cluster was promoted as a standby cluster of the other site, which has got nothing from it
/// since. A cluster that was bootstrapped from a clone, and never was a standby cluster, continues the
/// clone's timeline instead.
fn has_replaced(world: &World, sites: &Sites<'_>) -> bool {
    let timelines = &sites.ours.timelines;
    let Some(last_received) = timelines.iter().rposition(|timeline| timeline.by == sites.remote) else {
        return false;
    };
    let Some(first_own) = timelines.get(last_received + 1) else { return false };
    let was_bootstrapped = world.record.promotions.contains_key(&timelines[last_received].epoch);
    !was_bootstrapped && !sites.theirs.timelines.contains(first_own)
}

/// Whether `data` has all WAL of `part`.
fn contains(data: &Data, part: &Data) -> bool {
    let writer = part.timelines.iter().rfind(|timeline| timeline.start < part.end);
    writer.is_none_or(|timeline| data.holds(timeline.epoch, timeline.by, part.end))
}

fn described(data: &Data) -> instance::Data {
    instance::Data { system: data.system, position: data.position(), forks: data.forks() }
}

fn upstreams(found: Found, theirs: &Data) -> Vec<Upstream> {
    let server = match found {
        Found::Writable => Server::Primary(described(theirs)),
        Found::Demoted => Server::Standby(described(theirs)),
        Found::Stopped => Server::Stopped,
        Found::Unreached => Server::Unreached,
        Found::Archive => return Vec::new(),
    };
    vec![Upstream::new("the other site".to_owned(), server)]
}
