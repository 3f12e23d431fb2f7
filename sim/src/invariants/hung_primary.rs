//! I10 (hung primary): a primary that hangs or has a full disk gives up the lease within a bound if another
//! member can take over.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Process;
use primacy_core::instance::Op;
use primacy_core::{Event, Name, Role, Span};

/// The allowance for a late timer and for an operation that the agent has to wait for.
const GRACE: Span = Span::secs(3);

/// The number of probes, one per second, for which a primary with a full disk may keep the lease.
const MAX_PROBES: u8 = 10;

/// Reports a leader that keeps the lease too long although its PostgreSQL hangs or its disk is full.
pub fn check(world: &World) -> Option<String> {
    hangs(world).or_else(|| check_full_disk(world))
}

pub(super) fn check_full_disk(world: &World) -> Option<String> {
    let (host, _) = (0u8..).zip(&world.hosts).find(|(_, machine)| machine.postgres.clung > MAX_PROBES)?;
    let me = world.setup.name(host);
    Some(format!("{me} has a full disk and keeps the lease although another member could take over"))
}

/// The hosts that have attempted a switchover since their disks became full. If no standby took over, the next attempt backs off.
#[derive(Clone, Default)]
pub(crate) struct SwitchoverAttempts(Vec<HostId>);

impl SwitchoverAttempts {
    pub(crate) fn record(&mut self, host: HostId, event: &Event) {
        match event {
            Event::DiskFull { .. } => self.0.push(host),
            // The lease was never released.
            Event::Resumed { .. } => self.0.retain(|other| *other != host),
            _ => {}
        }
    }

    /// Stops counting the probes of these hosts.
    pub(crate) fn excuse(&mut self, world: &mut World) {
        self.0.retain(|host| {
            let postgres = &mut world.host(*host).postgres;
            postgres.clung = 0;
            postgres.full
        });
    }
}

fn hangs(world: &World) -> Option<String> {
    world.hosts.iter().filter(|machine| machine.postgres.hangs()).find_map(|machine| {
        // Exempt operations on slow storage and promotions with a replay backlog. The simulation lets them
        // run for a long time, during which the node cannot detect a hang. A real agent aborts both by
        // itself.
        let promotes = machine.order.as_ref().is_some_and(|(_, operation)| {
            operation.op == Op::Promote && machine.clock.at(world.now) < operation.until + GRACE
        });
        let late = machine.postgres.slow || promotes;
        let hangs = machine.postgres.process != Process::Down && !late && !machine.postgres.is_suspended();
        // In maintenance mode, the operator is responsible.
        let node = machine.running().filter(|_| hangs && !machine.paused)?;
        let (lease, config) = (node.lease()?, node.config());
        let quorum_record = node.view().quorum_record.as_ref()?;
        let able = |name: &Name| node.view().members.get(name).is_none_or(|member| member.priority > 0);
        let replaced = quorum_record.leader != config.me
            || quorum_record.quorum.members.keys().any(|name| *name != config.me && able(name));
        if config.health_age == Span::ZERO || !replaced {
            return None;
        }
        // A leader that cannot kill its PostgreSQL keeps the lease until it expires.
        let until = match node.role() {
            Role::Promoting | Role::Primary(_) => config.health_age + GRACE,
            _ => config.health_age + GRACE + config.ttl,
        };
        let lasts = Span(world.now.saturating_sub(machine.postgres.hangs_since));
        let (me, epoch) = (&config.me, lease.epoch);
        (lasts > until).then(|| format!("{me} holds epoch {epoch}, and its PostgreSQL has hung for {lasts}"))
    })
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::with_primary;

    #[test]
    fn detects_leader_with_full_disk() {
        let mut world = with_primary();
        world.host(0).postgres.clung = 10;
        assert_eq!(check(&world), None);
        world.host(0).postgres.clung = 11;
        assert!(check(&world).is_some());
    }

    #[test]
    fn ignores_hang_without_agent() {
        let mut world = with_primary();
        world.host(0).postgres.stopped = true;
        world.now = 100_000_000;
        assert_eq!(check(&world), None);
    }
}
