//! I44: a leader that has been told of its agent's absence publishes a lease that is safe for that. One that
//! has been told of running standbys gives them time to connect before it exits.

use crate::rng::Rng;
use crate::world::World;
use crate::world::event::HostId;
use primacy_core::instance::Instance;
use primacy_core::role::DemotionReason;
use primacy_core::{Config, Incarnation, Input, Name, Role, Span, Time};

/// What one agent has told its node.
#[derive(Clone, Default)]
pub(crate) struct Told {
    boot: Incarnation,
    absence: Option<Span>,
    /// The absence before the last report.
    previous: Option<Span>,
    /// When the agent was last seen before its exit, once it has reported all members as running.
    expects_standbys: Option<Time>,
}

impl Told {
    /// The next report of the agent, if it has one. The conditions end with the faults.
    pub(crate) fn draw(
        &mut self,
        world: &World,
        host: HostId,
        rng: &mut Rng,
        is_calm: bool,
    ) -> Option<Input> {
        let machine = &world.hosts[usize::from(host)];
        if self.boot != machine.boot {
            *self = Told { boot: machine.boot, ..Told::default() };
        }
        self.previous = self.absence;
        let may_report = machine.running().is_some_and(|node| !node.is_exiting());
        if may_report
            && (self.expects_standbys.is_some() || !is_calm && rng.permille(20))
            && self.expects_standbys.replace(world.local(host)).is_none()
        {
            // The report is made once, and possibly before all members have registered.
            return Some(Input::RunningMembers(world.setup.configs.iter().map(|it| it.me.clone()).collect()));
        }
        if self.absence.is_some() && (is_calm || rng.permille(20)) {
            self.absence = None;
            Some(Input::Absence(None))
        } else if !is_calm && rng.permille(3) {
            self.absence = Some(Span::secs(rng.between(1, 10)));
            Some(Input::Absence(self.absence))
        } else {
            let restart =
                if host.is_multiple_of(2) { Input::SlotCopyAwaitsRestart } else { Input::LimitsTooLow };
            (!is_calm && rng.permille(3)).then_some(restart)
        }
    }

    /// What the node knows while the last report is still on its way.
    pub(crate) fn without_last(&self) -> Told {
        Told { absence: self.previous, ..self.clone() }
    }

    /// The settings that the node of the agent `boot` should derive from its configuration file.
    pub(crate) fn expected(&self, boot: Incarnation, file: &Config) -> Config {
        file.clone().for_absence(self.absence.filter(|_| self.boot == boot))
    }

    /// Checks a node that has just left the primary's role without reporting a reason.
    pub(crate) fn check_exit(&self, world: &World, host: HostId) -> Option<String> {
        let machine = &world.hosts[usize::from(host)];
        let since = self.expects_standbys.filter(|_| machine.boot == self.boot)?;
        // The driver reports a reason only after the step.
        let exits =
            |role: &Role| matches!(role, Role::Leaving(leaving) if *leaving.reason() == DemotionReason::Exit);
        let node = machine.running().filter(|node| exits(node.role()))?;
        let is_alone = matches!(node.instance(), Instance::Primary { followers, .. } if followers.is_empty());
        let is_promotable = |name: &&Name| node.view().members.get(*name).is_some_and(|it| it.priority > 0);
        let successor = node.view().quorum_record.as_ref()?.quorum.members.keys().find(is_promotable)?;
        (node.is_exiting() && is_alone && world.local(host).since(since) < Span::secs(5))
            .then(|| format!("{} shuts down without waiting for {successor}", node.config().me))
    }

    /// Checks the stored lease of a leader that has put its settings into effect.
    pub(crate) fn check(&self, world: &World, host: HostId) -> Result<(), String> {
        let machine = &world.hosts[usize::from(host)];
        let absence = self.absence.filter(|_| self.boot == machine.boot);
        let Some((node, absence)) = machine.running().zip(absence) else { return Ok(()) };
        let Some(lease) = node.view().lease.as_ref().filter(|_| node.is_primary(world.local(host))) else {
            return Ok(());
        };
        if node.status(world.local(host)).is_config_pending {
            Ok(())
        } else if lease.suspect_after > Span::ZERO {
            Err(format!("{} permits an early failover", lease.holder))
        } else if lease.ttl <= absence + Span::secs(1) {
            Err(format!("the lease of {} ends during an absence of {absence}", lease.holder))
        } else {
            Ok(())
        }
    }
}
