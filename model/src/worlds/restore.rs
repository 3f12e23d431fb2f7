//! Worlds with data from backups.

use super::initial::healthy;
use super::spec::Goal;
use primacy_core::instance::PersistentState;
use primacy_core::{DataDirId, Epoch, Lsn};
use primacy_sim::world::event::{Event, Fault};
use primacy_sim::world::postgres::{Data, Timeline};
use primacy_sim::world::{StepOutput, World};

pub(super) const COPY_LISTED: Goal = Goal {
    name: "the leader lists the restored standby",
    is_reached: |step| !is_listed(step.before) && is_listed(step.after),
};

fn is_listed(world: &World) -> bool {
    let listed =
        world.store.view.quorum_record.as_ref().and_then(|it| it.quorum.members.get(world.setup.name(1)));
    listed == Some(&world.hosts[1].saved.copy)
}

/// Two hosts without a cluster, which have recovered the same backup to the same target. Their new timelines have the same
/// number and the same switch point.
pub(super) fn recovered_twice(world: &mut World) {
    let backup = Data::new(0);
    world.record.promotions.insert(Epoch(1), backup.timelines[0]);
    for host in 0..2 {
        let timelines = vec![backup.timelines[0], Timeline { epoch: Epoch(2), by: host, start: Lsn(1) }];
        let data = Data { timelines, end: Lsn(2), checkpoint: Epoch(2), ..backup.clone() };
        let saved = PersistentState { copy: DataDirId(u64::from(host) + 1), ..PersistentState::default() };
        world.replace_data(host, data, saved);
    }
}

/// A synchronous cluster whose standby has lost power, and has been restored from a backup that lacks its last commit.
pub(super) fn standby_restored(world: &mut World) {
    healthy(world);
    let standby = world.hosts[1].clone();
    for event in [Event::Commit(0), Event::Fault(Fault::HostDies(1))] {
        assert!(world.apply(&event, &mut StepOutput::default()), "event is not enabled: {event}");
    }
    let data = standby.postgres.data.expect("a healthy standby has data");
    world.replace_data(1, data, PersistentState { copy: DataDirId(0), ..standby.saved });
}
