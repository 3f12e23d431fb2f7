//! I3: no two nodes hold a lease for the same epoch, and no node holds one that the store never granted. A
//! lease past its deadline is harmless and is ignored.

use crate::world::World;

/// Reports an epoch that has two owners or was never granted.
pub fn check(world: &World) -> Option<String> {
    let granted = world.store.view.epoch();
    let owners = (0u8..).zip(&world.hosts).filter_map(|(host, machine)| {
        let lease = machine.node()?.lease().filter(|lease| world.local(host) < lease.authority)?;
        Some((host, lease.epoch, lease.nonce))
    });
    for (host, epoch, nonce) in owners.clone() {
        if epoch > granted {
            return Some(format!("epoch {epoch} is held, but the store never granted it"));
        }
        if owners.clone().any(|(other, same, _)| other < host && same == epoch) {
            return Some(format!(
                "epoch {epoch} has two owners; the second is host {host} with nonce {nonce}"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::with_primary;

    #[test]
    fn accepts_world_without_leases() {
        assert_eq!(check(&with_primary()), None);
    }
}
