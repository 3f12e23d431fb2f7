//! I46: each message and operation of an agent is a legal step of the protocol.
//!
//! Two writers or a lost commit need a wrong step and then several coincidences. These rules report the wrong step itself. They treat
//! a transaction in flight as if the store applied it now, because it could.

use crate::world::World;
use crate::world::event::{HostId, MessageId};
use crate::world::host::{Envelope, Message};
use crate::world::layout::HOSTS_MAX;
use primacy_core::event::Eligibility;
use primacy_core::pause::{FOREVER, NEVER};
use primacy_core::store::{Key, LeaseRecord, Record, Request, Txn};
use primacy_core::{Command, Epoch, Event, FailsafeGrant, OpId, Span, Time};

/// A failsafe grant that a member has sent.
#[derive(Clone, Copy)]
pub(crate) struct Grant {
    pub member: HostId,
    pub epoch: Epoch,
    /// The true time at which it was given, in microseconds.
    given: u64,
    pub duration: Span,
}

/// What the agents have sent so far.
#[derive(Clone, Default)]
pub(crate) struct Protocol {
    /// The first message that has not been checked.
    next_message: MessageId,
    /// The recent failsafe requests: the member, the time on the leader's clock, and the duration.
    requests: Vec<(HostId, Time, Span)>,
    grants: Vec<Grant>,
    lease_never_expires: bool,
    /// The grants that the caller has not taken yet.
    pub(crate) new_grants: Vec<Grant>,
    /// For each host, its last operation.
    operations: [Option<OpId>; HOSTS_MAX as usize],
    /// For each host, the true time of an operator's last consent to a failover, and the epoch that it may end.
    consents: [Option<(u64, Epoch)>; HOSTS_MAX as usize],
}

/// The number of failsafe requests that are remembered, which exceeds the number that can be unanswered.
const REQUESTS_KEPT: usize = 256;

impl Protocol {
    /// The messages that the last step has sent, until [`Protocol::advance`] has checked them.
    pub(crate) fn unchecked<'a>(&self, world: &'a World) -> impl Iterator<Item = &'a Envelope> + use<'a> {
        let first = self.next_message;
        world.flights.iter().rev().take_while(move |envelope| envelope.id >= first)
    }

    /// Checks what the last step has sent. `may_differ` is false if it has changed no role, server or record but the heartbeat.
    pub(crate) fn advance(
        &mut self,
        world: &World,
        told: &[(HostId, Event)],
        may_differ: bool,
    ) -> Result<(), String> {
        for (host, event) in told {
            self.check_consent(world, *host, event)?;
        }
        let sent = self.unchecked(world);
        self.next_message = world.next_flight;
        let mut result = Ok(());
        for envelope in sent {
            result = result.and(self.check_message(world, envelope));
        }
        result?;
        self.shorten_forgotten_grants(world);
        let hasty = (0..world.hosts.len() as HostId)
            .filter(|_| may_differ)
            .find(|host| counts_too_early(world, *host));
        if let Some(host) = hasty {
            return Err(format!(
                "{} counts the lease from before its last heartbeat",
                world.setup.name(host)
            ));
        }
        if !may_differ {
            return Ok(());
        }
        let is_released = world.lease_record().is_some_and(|lease| lease.released.is_some());
        self.grants.retain(|grant| !is_released && world.now < grant.given + 2 * grant.duration.0);
        for host in 0..world.hosts.len() as HostId {
            let problem = self.check_operation(world, host).or_else(|| self.check_grantor(world, host));
            problem.map_or(Ok(()), |problem| Err(format!("{} {problem}", world.setup.name(host))))?;
        }
        world.pending_writes().try_for_each(|(host, txn)| {
            let problem = self.check_pending(world, host, txn);
            problem.map_or(Ok(()), |problem| Err(format!("a write of {} {problem}", world.setup.name(host))))
        })
    }

    /// The durability invariants exempt a forced failover, so an operator must have asked this member for it, in this epoch.
    fn check_consent(&mut self, world: &World, host: HostId, event: &Event) -> Result<(), String> {
        let Some(node) = world.hosts[usize::from(host)].node() else { return Ok(()) };
        let (consent, epoch) = (&mut self.consents[usize::from(host)], node.view().epoch());
        match event {
            // The world has checked this event against the operator's request.
            Event::Consented { .. } => *consent = Some((world.now, epoch)),
            Event::ClaimsLease { right: Eligibility::Consented, .. }
                if consent.is_none_or(|(_, ended)| ended != epoch) =>
            {
                return Err(format!("{} forces a failover that no operator has asked for", node.config().me));
            }
            _ => {}
        }
        Ok(())
    }

    /// A member that restarts assumes a grant of the TTL of the lease, so a grant stays short if that is lowered and then raised again.
    /// A lease from maintenance mode has no TTL, so all grants are void when that mode ends.
    fn shorten_forgotten_grants(&mut self, world: &World) {
        let never_expires = world.lease_record().is_some_and(|lease| lease.ttl == FOREVER);
        if std::mem::replace(&mut self.lease_never_expires, never_expires) && !never_expires {
            self.grants.clear();
        }
        for grant in &mut self.grants {
            if let Some(lease) = active_lease(world).filter(|lease| lease.epoch == grant.epoch) {
                grant.duration = grant.duration.min(lease.ttl);
            }
        }
    }

    fn check_message(&mut self, world: &World, envelope: &Envelope) -> Result<(), String> {
        let mut sender = envelope.host;
        let problem = match &envelope.message {
            Message::FailsafeRequest { asked, command: Command::FailsafeRequest { ttl, .. }, .. } => {
                self.requests.drain(..self.requests.len().saturating_sub(REQUESTS_KEPT));
                self.requests.push((envelope.host, *asked, *ttl));
                None
            }
            Message::Grant(grant) => {
                sender = world.setup.host(&grant.member).unwrap_or(sender);
                self.add_grant(world, sender, grant)
            }
            Message::Arm(epoch, until) => self.check_deadline(world, sender, *epoch, *until),
            Message::Ask(_, Request::Transact(txn)) => self.check_write(world, sender, txn),
            _ => None,
        };
        problem.map_or(Ok(()), |problem| Err(format!("{} {problem}", world.setup.name(sender))))
    }

    /// A member gives no grant while its WAL seal or its claim can still elect a leader.
    fn add_grant(&mut self, world: &World, member: HostId, grant: &FailsafeGrant) -> Option<&'static str> {
        let request = self.requests.iter().rfind(|(to, asked, _)| (*to, *asked) == (member, grant.asked));
        self.grants.push(Grant { member, epoch: grant.epoch, given: world.now, duration: request?.2 });
        self.new_grants.extend(self.grants.last());
        let lease = active_lease(world).filter(|lease| lease.epoch == grant.epoch)?;
        let view = &world.store.view;
        let listed = view.quorum_record.as_ref()?.quorum.members.get(&grant.member)?;
        let is_sealed = view.wal_seals.get(&grant.member).is_some_and(|seal| {
            let is_same = view.members.get(&grant.member).is_none_or(|it| it.copy == *listed);
            seal.held && seal.epoch == lease.epoch && seal.copy == *listed && is_same
        });
        let competes = world.pending_writes().any(|(host, txn)| host == member && is_candidacy(txn, lease));
        (is_sealed || competes)
            .then_some("gives a failsafe grant although its WAL seal or claim is still valid")
    }

    /// The time on the clock of `host` until which the grants of `member` exclude it from an election.
    fn granted_until(&self, world: &World, member: HostId, lease: &LeaseRecord, host: HostId) -> Time {
        let grants = self.grants.iter().filter(|grant| (grant.member, grant.epoch) == (member, lease.epoch));
        let clock = &world.hosts[usize::from(host)].clock;
        grants.map(|grant| clock.at(grant.given) + grant.duration.min(lease.ttl)).max().unwrap_or_default()
    }

    /// The time on the leader's clock until which no election is possible, if one may begin `timeout` after a heartbeat.
    fn safe_until(&self, world: &World, leader: HostId, timeout: Span) -> Time {
        let view = &world.store.view;
        let by_heartbeat = world.hosts[usize::from(leader)].clock.at(world.record.beaten) + timeout;
        let activated = view.lease.as_ref().zip(view.quorum_record.as_ref());
        let Some((lease, record)) = activated.filter(|(lease, record)| record.epoch == lease.epoch) else {
            return by_heartbeat;
        };
        let members = record.quorum.members.keys().filter_map(|name| world.setup.host(name));
        let mut free: Vec<_> =
            members.map(|member| self.granted_until(world, member, lease, leader)).collect();
        free.sort_unstable();
        // One member elects itself in asynchronous mode. Otherwise an election needs all but `acks - 1`.
        let last = if record.quorum.acks == 0 { 0 } else { free.len().saturating_sub(record.quorum.acks) };
        free.get(last).map_or(NEVER, |free| by_heartbeat.max(*free))
    }

    /// A kill deadline rests on a heartbeat that the store has applied, or on grants that members have given.
    fn check_deadline(&self, world: &World, host: HostId, epoch: Epoch, until: Time) -> Option<&'static str> {
        // A deadline that has passed permits no write, and the grants behind it are no longer kept.
        let node =
            world.hosts[usize::from(host)].node().filter(|_| world.local(host) < until && until != NEVER)?;
        let lease = world
            .lease_record()
            .filter(|it| is_held_by(world, it, host) && it.epoch == epoch && it.ttl != FOREVER)?;
        (until + node.config().stop_budget > self.safe_until(world, host, lease.ttl))
            .then_some("sets a kill deadline that neither a heartbeat nor the failsafe grants cover")
    }

    fn check_write(&self, world: &World, host: HostId, txn: &Txn) -> Option<&'static str> {
        let machine = &world.hosts[usize::from(host)];
        let node = machine.node()?;
        let is_granted = |lease: &LeaseRecord| {
            is_candidacy(txn, lease) && world.local(host) < self.granted_until(world, host, lease, host)
        };
        if world.store.would_commit(txn) && active_lease(world).is_some_and(is_granted) {
            return Some("takes part in an election before its failsafe grant has ended");
        }
        txn.put.iter().find_map(|record| match record {
            // A restored store reissues revisions.
            Record::Heartbeat(heartbeat)
                if node.view().heartbeat.as_deref() == Some(heartbeat) && txn.put.len() == 1 =>
            {
                Some("sends a heartbeat that only its revision distinguishes from the last one")
            }
            Record::WalSeal(_) if !txn.compare.iter().any(|(key, _)| *key == Key::Lease) => {
                Some("changes its WAL seal by a write that could be applied in a later epoch")
            }
            Record::WalSeal(seal) if seal.held && node.persistent_state().sealed < seal.epoch => {
                Some("sends a WAL seal that it does not remember, and so would not withdraw")
            }
            Record::Quorum(record)
                if node.config().acks > 0
                    && record.epoch > Epoch(0)
                    && record.leader == node.config().me
                    && record.quorum.acks == 0
                    && record.quorum.members.keys().any(|name| !lists(world, name))
                    && world.store.would_commit(txn) =>
            {
                Some("lets another member be elected alone, although it is configured for synchronous mode")
            }
            _ => None,
        })
    }

    /// A server becomes writable only under a lease that was renewed within `ttl`, even if that lease never expires.
    fn check_operation(&mut self, world: &World, host: HostId) -> Option<&'static str> {
        let machine = &world.hosts[usize::from(host)];
        let (id, operation) = machine.order.as_ref()?;
        let is_new = self.operations[usize::from(host)].replace(*id) != Some(*id);
        let lease = world.lease_record().filter(|_| is_new && operation.op.enables_writes())?;
        let ttl = if lease.ttl == FOREVER { machine.node()?.config().ttl } else { lease.ttl };
        (is_held_by(world, lease, host) && world.local(host) > self.safe_until(world, host, ttl))
            .then_some("makes PostgreSQL writable under a lease that nothing has confirmed within ttl")
    }

    /// Where an early failover is permitted, a member knows of its grants, also after a restart, and the leader passes its health
    /// check only while no such failover can have begun.
    fn check_grantor(&self, world: &World, host: HostId) -> Option<&'static str> {
        let lease = active_lease(world).filter(|lease| lease.suspect_after > Span::ZERO)?;
        let (node, now) = (world.hosts[usize::from(host)].running()?, world.local(host));
        if is_held_by(world, lease, host) {
            let is_synchronous = world.store.view.quorum_record.as_ref()?.quorum.acks > 0;
            let is_late = || now > self.safe_until(world, host, lease.suspect_after);
            return (is_synchronous && node.is_primary(now) && is_late())
                .then_some("reports itself as primary although an early failover could have replaced it");
        }
        let is_informed = !node.is_store_stale() && node.view().lease == world.store.view.lease;
        (is_informed && node.granted_until().max(now) < self.granted_until(world, host, lease, host))
            .then_some("has forgotten a failsafe grant that is still running")
    }

    fn check_pending(&self, world: &World, host: HostId, txn: &Txn) -> Option<&'static str> {
        let (lease, machine) = (world.lease_record()?, &world.hosts[usize::from(host)]);
        let next = txn.put.iter().find_map(|record| match record {
            Record::Lease(next) => Some(next),
            _ => None,
        })?;
        let starts = machine.order.as_ref().is_some_and(|(_, operation)| operation.op.enables_writes());
        let is_forced =
            world.has_non_expiring_lease() && next.holder != lease.holder && world.record.consented;
        let is_early = next.holder != lease.holder
            && lease.released.is_none()
            && lease.ttl != FOREVER
            && world.local(host) < machine.clock.at(world.record.beaten) + lease.ttl;
        if next.released.is_some() && is_held_by(world, lease, host) && starts {
            Some("can still release the lease, under which it starts PostgreSQL")
        } else if is_forced
            && self.consents[usize::from(host)].is_some_and(|(at, _)| at < world.record.beaten)
        {
            Some(
                "can replace an unfenced primary that has sent a heartbeat since the operator declared it stopped",
            )
        } else if is_early && !world.is_elected_by_seals(host, txn) {
            Some("can replace a leader whose lease has not expired, without enough WAL seals")
        } else {
            world.is_unelected(host, txn).then_some("can acquire the lease without an election")
        }
    }
}

/// The unreleased, expiring lease of an activated leader.
fn active_lease(world: &World) -> Option<&LeaseRecord> {
    let (lease, record) = (world.store.view.lease.as_deref()?, world.store.view.quorum_record.as_ref()?);
    let is_active = record.epoch == lease.epoch && lease.released.is_none() && lease.ttl != FOREVER;
    is_active.then_some(lease)
}

/// Whether a node has seen the last heartbeat, but would let the lease expire as if it had not.
fn counts_too_early(world: &World, host: HostId) -> bool {
    let (machine, view) = (&world.hosts[usize::from(host)], &world.store.view);
    machine.running().is_some_and(|node| {
        let is_current = view.heartbeat.is_some()
            && node.view().heartbeat == view.heartbeat
            && node.view().lease == view.lease;
        is_current && node.unchanged_since() < machine.clock.at(world.record.beaten)
    })
}

fn is_held_by(world: &World, lease: &LeaseRecord, host: HostId) -> bool {
    lease.holder == *world.setup.name(host) && lease.released.is_none()
}

fn lists(world: &World, name: &primacy_core::Name) -> bool {
    world
        .store
        .view
        .quorum_record
        .as_ref()
        .is_some_and(|record| record.quorum.acks == 0 && record.quorum.members.contains_key(name))
}

/// Whether a transaction seals a member's WAL in the epoch of `lease`, or claims the next one for another member.
fn is_candidacy(txn: &Txn, lease: &LeaseRecord) -> bool {
    txn.put.iter().any(|record| match record {
        Record::WalSeal(seal) => seal.held && seal.epoch == lease.epoch,
        Record::Lease(next) => next.epoch > lease.epoch && next.holder != lease.holder,
        _ => false,
    })
}
