//! I16: a node that waits for a person since its copy was promoted by one is right. Nobody could tell what to do about it
//! otherwise, and a cluster whose members all say so stands still.

use crate::world::World;
use crate::world::postgres::Timeline;
use primacy_core::event::NeedsOperator;

/// Says whose copy was promoted in order, and is taken for one that wasn't.
pub fn check(world: &World) -> Option<String> {
    let accused = (0u8..).zip(&world.hosts).find(|(_, one)| {
        let Some((node, data)) = one.running().zip(one.postgres.data.as_ref()) else { return false };
        // It may not have heard yet that there is another copy in its place.
        let knows = one.order.is_none() && node.persistent_state().copy == one.saved.copy;
        let says = knows && node.needs_operator() == Some(NeedsOperator::PromotedByHand);
        says && !data.timelines.iter().any(Timeline::is_by_hand)
    });
    let (host, _) = accused.filter(|_| !world.record.forgetful)?;
    Some(format!("{} says that a person has promoted its copy, and nobody has", world.setup.name(host)))
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::check;
    use crate::world::host::Agent;
    use crate::world::postgres::BY_HAND;
    use primacy_core::instance::PersistentState;
    use primacy_core::{Epoch, Incarnation, Node, Nonce};

    #[test]
    fn a_promotion_in_order_is_nothing_to_wait_for() {
        let mut world = led();
        assert_eq!(check(&world), None);
        let saved = PersistentState { lineage: vec![(Epoch(1), Nonce(0))], ..PersistentState::default() };
        let node = Node::new(world.setup.configs[0].clone(), Incarnation(1), saved);
        world.host(0).agent = Agent::Up(Box::new(node));
        assert!(check(&world).is_some());
        world.host(0).postgres.data.as_mut().unwrap().timelines[0].by = BY_HAND;
        assert_eq!(check(&world), None);
    }
}
