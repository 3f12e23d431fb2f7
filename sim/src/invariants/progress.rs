//! I10: if all is mended and stays so, there is exactly one writable primary within a bound, and everybody else
//! streams from it. Everybody knows its own copy of the data, and whoever wanted a restart has an answer.

use crate::world::World;
use crate::world::event::HostId;
use primacy_core::{Node, Role};

/// The primary of a healthy cluster; if it isn't healthy, what is missing.
///
/// # Errors
/// Names the first thing that isn't as it should be.
pub fn healthy(world: &World) -> Result<HostId, String> {
    let all = || (0u8..).zip(&world.hosts);
    let mut primaries = all().filter(|(host, one)| {
        one.running().is_some_and(|node| node.is_primary(world.local(*host)))
            && one.postgres.can_acknowledge()
    });
    let Some((primary, _)) = primaries.next() else {
        let roles: Vec<_> =
            world.hosts.iter().map(|one| one.node().map_or("no agent", |n| n.role().label())).collect();
        return Err(format!("nobody is a writable primary; roles: {}", roles.join(", ")));
    };
    if primaries.next().is_some() {
        return Err("there is more than one primary".into());
    }
    for (host, one) in all() {
        if one.node().is_some_and(|node| node.persistent_state().copy != one.saved.copy) {
            let me = world.setup.name(host);
            return Err(format!("{me} takes its copy of the data for another one"));
        }
    }
    for (host, one) in all().filter(|(host, _)| *host != primary) {
        let me = world.setup.name(host);
        if !one.running().is_some_and(|node| matches!(node.role(), Role::Standby)) {
            let role = one.node().map_or("no agent", |node| node.role().label());
            return Err(format!("{me} is {role}, not a standby"));
        }
        if world.streams(host) != Some(primary) {
            return Err(format!("{me} doesn't stream from the primary"));
        }
    }
    if let Some((host, _)) = all().find(|(_, one)| one.node().is_some_and(Node::is_restarting)) {
        return Err(format!("{} hasn't said what came of a restart", world.setup.name(host)));
    }
    let one = &world.hosts[usize::from(primary)];
    if one.node().is_some_and(|node| one.postgres.acks.needed != node.config().acks) {
        return Err(format!("commits at {} wait for {}", world.setup.name(primary), one.postgres.acks));
    }
    Ok(primary)
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::healthy;

    #[test]
    fn a_writable_instance_without_an_agent_is_not_health() {
        assert!(healthy(&led()).unwrap_err().contains("nobody"));
    }
}
