//! I16: a node reports a manual promotion only if one happened. An operator could not resolve a false report,
//! and a cluster whose members all make one has no primary.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Timeline;
use primacy_core::event::NeedsOperator;

/// Reports a node that mistakes a regular promotion for a manual one.
pub fn check(world: &World) -> Option<String> {
    (0..world.hosts.len() as HostId).find_map(|host| check_host(world, host))
}

pub(super) fn check_host(world: &World, host: HostId) -> Option<String> {
    let machine = &world.hosts[usize::from(host)];
    let (node, data) = machine.running().zip(machine.postgres.data.as_ref())?;
    // The node may not have learned yet that its data directory was replaced.
    let knows = machine.order.is_none() && node.persistent_state().copy == machine.saved.copy;
    let reports = knows && node.needs_operator() == Some(NeedsOperator::PromotedByHand);
    (reports && !data.timelines.iter().any(Timeline::is_by_hand) && !world.record.forgetful)
        .then(|| format!("{} reports a manual promotion that never happened", world.setup.name(host)))
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::with_primary;
    use crate::world::host::Agent;
    use crate::world::postgres::BY_HAND;
    use primacy_core::instance::PersistentState;
    use primacy_core::{Epoch, Incarnation, Node, Nonce};

    #[test]
    fn detects_false_manual_promotion() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        let saved = PersistentState { lineage: vec![(Epoch(1), Nonce(0))], ..PersistentState::default() };
        let node = Node::new(world.setup.configs[0].clone(), Incarnation(1), saved, None);
        world.host(0).agent = Agent::Up(Box::new(node));
        assert!(check(&world).is_some());
        world.host(0).postgres.data.as_mut().unwrap().timelines[0].by = BY_HAND;
        assert_eq!(check(&world), None);
    }
}
