//! The leader's wait for standbys in other sites that do not stream.

use crate::protocol::visitor::StateVisitor;
use crate::types::{Name, Span, Time};
use alloc::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct RemoteStandbys {
    /// This member has taken over from a leader that shut down cleanly, and that can therefore follow at once.
    was_handed_over: bool,
    wait: Option<Wait>,
    /// The result of the last probe of each host that does not stream.
    is_alive: BTreeMap<Name, bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Wait {
    pub until: Time,
    pub next_probe: Time,
}

impl RemoteStandbys {
    pub(crate) fn was_handed_over(&self) -> bool {
        self.was_handed_over
    }

    pub(crate) fn wait(&self) -> Option<Wait> {
        self.wait
    }

    /// `None` until the first probe has ended.
    pub(crate) fn is_alive(&self, name: &Name) -> Option<bool> {
        self.is_alive.get(name).copied()
    }

    pub(crate) fn begin_lease(&mut self, was_handed_over: bool) {
        *self = RemoteStandbys { was_handed_over, ..RemoteStandbys::default() };
    }

    /// Begins the wait, unless it has begun.
    pub(crate) fn begin_wait(&mut self, now: Time, limit: Span) {
        self.wait.get_or_insert(Wait { until: now + limit, next_probe: now });
    }

    pub(crate) fn end_wait(&mut self) {
        if self.wait.take().is_some() {
            self.is_alive.clear();
        }
    }

    pub(crate) fn schedule_probe(&mut self, time: Time) {
        if let Some(wait) = &mut self.wait {
            wait.next_probe = time;
        }
    }

    pub(crate) fn note_probe(&mut self, name: Name, is_alive: bool) {
        self.is_alive.insert(name, is_alive);
    }

    /// Forgets the probes of members that have connected again.
    pub(crate) fn note_connected<'a>(&mut self, names: impl Iterator<Item = &'a Name>) {
        for name in names {
            self.is_alive.remove(name);
        }
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        if let Some(wait) = &mut self.wait {
            visitor.due(&mut wait.until);
            visitor.due(&mut wait.next_probe);
        }
    }
}
