//! I33: no member of a standby cluster is writable, every electable member has the commits from before the demotion, and only an
//! operator's request promotes or demotes a cluster.

use crate::world::World;

/// Reports a writable member of a standby cluster, a possible loss, or a change that was not requested.
pub fn check(world: &World) -> Option<String> {
    if let Some(epoch) = world.unrequested_change() {
        let change = if world.is_standby_cluster() { "demoted" } else { "promoted" };
        return Some(format!("epoch {epoch} {change} the cluster without a request"));
    }
    let record = world.store.view.quorum_record.as_ref().filter(|_| world.is_standby_cluster())?;
    (0u8..).zip(&world.hosts).find_map(|(host, machine)| {
        let me = world.setup.name(host);
        // The primary before the last one may not be fenced yet after an early failover. No standby acknowledges its commits.
        let is_superseded = |epoch| {
            world.is_replaced_early(me, epoch) && world.record.promotions.keys().any(|later| *later > epoch)
        };
        let timeline = machine.postgres.data.as_ref().and_then(|data| data.timeline());
        if machine.awake()
            && machine.postgres.can_acknowledge()
            && !timeline.is_some_and(|it| is_superseded(it.epoch))
        {
            return Some(format!("{me} is writable"));
        }
        let led = (&record.leader, record.leader_copy) == (me, machine.saved.copy);
        let electable = led || record.quorum.members.get(me) == Some(&machine.saved.copy);
        let data =
            machine.postgres.data.as_ref().filter(|_| electable && !world.record.may_elect_any_member())?;
        let mut kept = world.record.promised.iter();
        kept.any(|((epoch, by), end)| !data.holds(*epoch, *by, *end))
            .then(|| format!("{me} can be elected, but lacks a commit from before the demotion"))
    })
}
