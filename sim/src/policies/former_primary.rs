//! Invariant I49: no writer stays on a former primary whose routes move within `stale_route_timeout`, and a reader is
//! disconnected at most once for each demotion.
//!
//! The faults are lagging routes, failing statements, agents that forget all but the stored stage, and the world's own
//! leader changes.

use crate::rng::Rng;
use crate::world::World;
use primacy_core::policy::former_primary::{Serving, Stage, Tracker};
use primacy_core::policy::schedule::WallTime;
use primacy_core::{Node, Span, Time};

const TIMEOUT: Span = Span::secs(6);

#[derive(Clone, Debug)]
pub(super) struct Check {
    members: Vec<Member>,
    rng: Rng,
}

/// One member, with a writer and a reader that reconnect only when their sessions end.
#[derive(Clone, Debug, Default)]
struct Member {
    tracker: Tracker,
    stored: Stage,
    /// When the writer's session began, if it is on this member.
    writer: Option<Time>,
    /// When the writer's route leaves this member; `None` while there is no successor.
    route_moves: Option<Time>,
    /// When the reader's session began.
    reader: Time,
    may_disturb_reader: bool,
    /// What the agent sees, and since when it has seen that without a restart.
    steady: Option<(Serving, Time)>,
}

impl Check {
    pub(super) fn new(seed: u64) -> Check {
        Check { members: Vec::new(), rng: Rng::new(seed.rotate_left(49)) }
    }

    pub(super) fn advance(&mut self, world: &World) -> Result<(), String> {
        self.members.resize_with(world.hosts.len(), Member::default);
        for (member, host) in self.members.iter_mut().zip(&world.hosts) {
            if host.running().is_none() || self.rng.permille(100) {
                (member.tracker, member.steady) = (Tracker::resume(member.stored), None);
            }
            if let Some(node) = host.running() {
                let checked = member.round(node, Time(world.now), host.clock.at(world.now), &mut self.rng);
                checked.map_err(|problem| format!("{} {problem}", node.config().me))?;
            }
        }
        Ok(())
    }
}

impl Member {
    /// `local` is `now` on the node's own clock.
    fn round(&mut self, node: &Node, now: Time, local: Time, rng: &mut Rng) -> Result<(), &'static str> {
        let has_successor =
            node.view().quorum_record.as_ref().is_some_and(|record| record.leader != node.config().me);
        if node.is_primary(local) {
            (self.writer, self.route_moves, self.may_disturb_reader) = (Some(now), None, true);
        } else if has_successor || node.status(local).is_standby_leader {
            self.route_moves.get_or_insert_with(|| now + Span(rng.between(0, TIMEOUT.0)));
        }
        let serving = Serving::seen_by(node, local);
        let since = self.steady.filter(|(seen, _)| *seen == serving).map_or(now, |(_, since)| since);
        self.steady = Some((serving, since));
        self.stored = self.tracker.advance(now, WallTime(now.0.cast_signed()), serving, TIMEOUT);
        if let Stage::Ending(cutoff) = self.stored {
            if rng.permille(200) {
                return Ok(());
            }
            self.end_sessions(Time(cutoff.0.cast_unsigned()), now)?;
            self.tracker.sessions_ended();
        }
        let is_due = matches!(serving, Serving::Elsewhere(_)) && now.since(since) >= TIMEOUT;
        if is_due && self.writer.is_some() { Err("keeps a writer after its route has moved") } else { Ok(()) }
    }

    fn end_sessions(&mut self, cutoff: Time, now: Time) -> Result<(), &'static str> {
        if self.writer.is_some_and(|began| began < cutoff) {
            self.writer = self.route_moves.is_none_or(|moves| now < moves).then_some(now);
        }
        if self.reader < cutoff {
            self.reader = now;
            if !std::mem::take(&mut self.may_disturb_reader) {
                return Err("disconnects a reader without a new demotion");
            }
        }
        Ok(())
    }
}
