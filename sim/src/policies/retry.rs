//! Checks [`primacy_core::policy::retry`].
//!
//! Invariant I26: requests to other members are neither flooded nor starved, one lost packet does not make a responsive
//! leader look unresponsive, and a dead member is never presumed alive.
//!
//! The faults are lost packets, slow or refusing members, and agents that die while their registration lingers. Requests
//! take milliseconds, so each round plays a short sequence on a clock of its own.

use crate::rng::Rng;
use crate::world::World;
use primacy_core::policy::retry::{
    FAILSAFE_TIMEOUT, FailsafeRetries, PROBE_AGENT_OFFSETS, PROBE_POSTGRES_OFFSETS, PROBE_TIMEOUT,
    SuccessorQueries,
};
use primacy_core::{Name, Span, Time};

/// The time between two attempts to start a request.
const STEP: Span = Span::millis(50);

/// The shortest allowed pause between a failed request and the next one to the same member.
const MIN_PAUSE: Span = Span::millis(200);

/// The longest allowed time between the starts of two requests. A primary in failsafe mode needs a retry well within the
/// shortest `ttl` of 3 s.
const MAX_GAP: Span = Span::secs(1);

/// The round-trip time that a leader probe must tolerate in addition to one lost packet.
const MAX_ROUND_TRIP: Span = Span::millis(150);

#[derive(Clone, Debug, Default)]
pub(super) struct Check {
    now: Time,
    retries: FailsafeRetries,
    members: [Requests; 2],
}

/// The history of failsafe requests to one member.
#[derive(Clone, Debug, Default)]
struct Requests {
    last_start: Time,
    last_failure: Option<Time>,
    /// When the outstanding request ends, and whether it is granted.
    in_flight: Option<(Time, bool)>,
}

impl Check {
    pub(super) fn advance(&mut self, world: &World, rng: &mut Rng) -> Result<(), String> {
        let names = [Name::from("b"), Name::from("c")];
        for _ in 0..8 {
            self.now = self.now + STEP;
            for (name, requests) in names.iter().zip(&mut self.members) {
                requests.poll(&mut self.retries, name, self.now, rng)?;
            }
        }
        check_leader_probe(rng)?;
        let node = world.hosts.iter().find_map(|host| host.running());
        node.map_or(Ok(()), |node| check_dead_member(&names[0], node.config().ttl, rng))
    }
}

impl Requests {
    fn poll(
        &mut self,
        retries: &mut FailsafeRetries,
        name: &Name,
        now: Time,
        rng: &mut Rng,
    ) -> Result<(), String> {
        if let Some((end, granted)) = self.in_flight.take_if(|(end, _)| *end <= now) {
            retries.finish(name, end, granted);
            self.last_failure = (!granted).then_some(end);
        }
        let gap = now.since(self.last_start);
        if !retries.try_start(name, now) {
            return if gap > MAX_GAP {
                Err(format!("{name} got no failsafe request for {gap}"))
            } else {
                Ok(())
            };
        }
        if self.in_flight.is_some() {
            return Err(format!("{name} got a failsafe request while another was outstanding"));
        }
        if let Some(pause) = self.last_failure.map(|end| now.since(end)).filter(|pause| *pause < MIN_PAUSE) {
            return Err(format!("{name} got a failsafe request only {pause} after a failed one"));
        }
        let lost = rng.permille(200);
        let duration = if lost { FAILSAFE_TIMEOUT } else { Span(rng.between(1, MAX_ROUND_TRIP.0)) };
        (self.last_start, self.in_flight) = (now, Some((now + duration, !lost && rng.permille(600))));
        Ok(())
    }
}

/// Probes a leader of which only the agent or only PostgreSQL responds, and loses one attempt.
fn check_leader_probe(rng: &mut Rng) -> Result<(), String> {
    let offsets: &[Span] = if rng.permille(500) { &PROBE_AGENT_OFFSETS } else { &PROBE_POSTGRES_OFFSETS };
    let (lost, round_trip) =
        (rng.between(0, offsets.len() as u64 - 1), Span(rng.between(0, MAX_ROUND_TRIP.0)));
    let mut delivered = (0..).zip(offsets).filter(|(attempt, _)| *attempt != lost);
    if delivered.any(|(_, offset)| *offset + round_trip <= PROBE_TIMEOUT) {
        return Ok(());
    }
    Err(format!("one lost packet hid a leader with a round-trip time of {round_trip}"))
}

/// Queries a member whose agent died at time 0. Its registration lasts up to `ttl`, and the news of its expiry may be
/// delayed by as much again.
fn check_dead_member(name: &Name, ttl: Span, rng: &mut Rng) -> Result<(), String> {
    let registered_until = Time(rng.between(0, 2 * ttl.0));
    let mut queries = SuccessorQueries::default();
    for now in [Time(0), registered_until] {
        queries.start(now);
        let pause = queries.next_query().since(now);
        if !(MIN_PAUSE..=MAX_GAP).contains(&pause) {
            return Err(format!("successor queries are {pause} apart"));
        }
        if queries.presume_alive(name, now, ttl) {
            return Err(format!("{name} was presumed alive {} after its agent died", now.since(Time(0))));
        }
    }
    Ok(())
}
