//! Whether a primary does its work: one that hangs is given up for another member (hazard A08).

use crate::instance::{Failure, Instance, Op};
use crate::node::{Node, Out};
use crate::role::leaving::DemotionReason;
use crate::{Event, Role, Span, Time};

/// Whoever is woken so much later than it wanted was away.
const LATE: Span = Span::millis(500);

/// What a look may take.
const LOOK: Span = Span::secs(1);

/// What is known of a primary's work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Health {
    /// When PostgreSQL last proved that it does it.
    pub proved: Time,
    /// Since then this node was away once, and has looked again.
    pub excused: bool,
    /// When the last input came, if that matters.
    pub heard: Time,
}

impl Node {
    /// Gives the lease back if PostgreSQL hangs and somebody can take its place, or it is to stop anyway.
    pub(crate) fn gives_up_hanging(&mut self, out: &mut Out) -> bool {
        // A promotion that hangs before activation has failed; it does not wait for a successor.
        let inactive = self.view.rule.as_ref().is_some_and(|rule| rule.leader != self.config.me);
        let replaceable = inactive || self.has_live_successor(out.now);
        let hangs = self.hangs(out.now) && (self.exiting || replaceable) && !self.pause.wanted;
        if hangs {
            out.tell(Event::PrimaryHangs { unproved: out.now.since(self.health.proved) });
            if self.is_down_to_restart() {
                self.answer_restart(out, Some(&Failure::TimedOut));
            }
            self.leave(out, DemotionReason::GivenUp);
        }
        hangs
    }

    /// Whether the last proof that PostgreSQL does its work is too old.
    pub(crate) fn hangs(&self, now: Time) -> bool {
        self.hangs_from().is_some_and(|from| now >= from)
    }

    /// From when on a primary that nothing more is known of hangs. That its processes are gone is another matter, and
    /// what is being ordered of it fails by itself if it hangs.
    pub(crate) fn hangs_from(&self) -> Option<Time> {
        let may_run = matches!(self.instance, Instance::Primary { .. } | Instance::Unknown);
        let timeout = match self.lane.as_ref().map(|lane| &lane.op) {
            None | Some(Op::Look) if may_run => self.config.health_age,
            // Crash recovery is not a hang: only the start timeout limits it.
            Some(Op::StartInPlace) => self.config.start_patience,
            None | Some(_) => return None,
        };
        (self.config.health_age > Span::ZERO).then(|| self.health.proved + timeout)
    }

    /// Whether the store lists another member that may lead. That member may be down.
    pub(crate) fn may_be_replaced(&self) -> bool {
        let (me, rule) = (&self.config.me, self.view.rule.as_ref());
        rule.is_some_and(|rule| {
            rule.leader != *me || rule.quorum.members.keys().any(|name| name != me && self.is_able(name))
        })
    }

    /// Something shows that PostgreSQL does its work, or begins to be asked for it.
    pub(crate) fn note_proof(&mut self, now: Time, proved: bool) {
        if proved && self.config.health_age > Span::ZERO {
            (self.health.proved, self.health.excused) = (now, false);
        }
    }

    /// An agent that was frozen, or a host that was suspended, has seen nothing of a PostgreSQL that may have worked all the
    /// time: it looks once more before it concludes anything. Once for each proof: a host that is late again and again is
    /// no excuse.
    pub(crate) fn excuse_absence(&mut self, now: Time) {
        let age = self.config.health_age;
        if age == Span::ZERO {
            return;
        }
        let heard = core::mem::replace(&mut self.health.heard, now);
        let holds = matches!(self.role, Role::Promoting | Role::Primary(_));
        let late = || self.deadline(heard).is_some_and(|(due, _)| now > due + LATE);
        if holds && !self.health.excused && late() {
            self.health.proved = self.health.proved.max(now - (age - LOOK));
            self.health.excused = true;
        }
    }
}
