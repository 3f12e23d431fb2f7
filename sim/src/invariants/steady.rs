//! Recognizes the states in which a commit or its replication cannot violate a safety invariant unnoticed.
//!
//! Three of four steps only advance the time and the end of some WAL. In a steady state, such a step can cause a violation only
//! through the audits that [`is_flagged`] reads, so the other invariants need not be evaluated again. An invariant that depends on
//! the time or on WAL positions must add its condition to [`is_steady`]. A test compares this with checking every step.

use crate::world::World;
use crate::world::host::Host;

/// Whether no invariant that holds now can be violated by the passing of time, or by more WAL on the same timelines.
pub(crate) fn is_steady(world: &World) -> bool {
    let record = &world.record;
    let is_asynchronous = world.store.view.rule.as_ref().is_some_and(|rule| rule.quorum.acks == 0);
    let is_unsteady = |(host, machine): (u8, &Host)| {
        let postgres = &machine.postgres;
        let epoch = || Some(postgres.data.as_ref()?.timeline()?.epoch);
        // I1, I2: the exemption of a replaced leader ends. I5: its commits may become synchronous ones.
        let is_outvoted =
            || record.outvoted.is_some_and(|(loser, lost)| loser == host && Some(lost) == epoch());
        // I10: a hang lasts too long.
        postgres.hangs()
            || postgres.can_acknowledge() && (is_outvoted() || is_asynchronous && postgres.acks.needed > 0)
    };
    // I1 to I3, I12, I17: the exemption after a rollback or a forced failover ends.
    record.overruled.as_ref().is_none_or(|(.., until)| *until <= world.now)
        // I33, I35: these compare WAL positions.
        && world.setup.remote_site().is_none()
        && !world.setup.has_cascade()
        && !(0..).zip(&world.hosts).any(is_unsteady)
}

/// Whether an audit has recorded a violation during a step.
pub(crate) fn is_flagged(world: &World) -> bool {
    world.record.wrong.is_some() || world.record.misjoined.is_some()
}
