//! I3: an epoch has one owner: no two nodes believe to hold the same one, and nobody holds one that the store has
//! never given. What a node still believes when its authority is over, asleep or waiting for the store, harms nobody; and
//! one whose reign was given away by a store that went back needs a moment to find out.

use crate::world::World;

/// Says which epoch has two owners, or which was never given.
pub fn check(world: &World) -> Option<String> {
    let given = world.history().epoch();
    let owners = (0u8..).zip(&world.hosts).filter_map(|(host, one)| {
        let lease = one.node()?.lease().filter(|lease| world.local(host) < lease.authority)?;
        let lost = world.is_unknowingly_replaced(world.setup.name(host), lease.epoch);
        (!lost).then_some((host, lease.epoch, lease.nonce))
    });
    for (host, epoch, nonce) in owners.clone() {
        if epoch > given {
            return Some(format!("epoch {epoch} was never given"));
        }
        if owners.clone().any(|(other, same, _)| other < host && same == epoch) {
            return Some(format!("epoch {epoch} has two owners, the second is host {host} with {nonce}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::check;

    #[test]
    fn nobody_owns_anything_at_first() {
        assert_eq!(check(&led()), None);
    }
}
