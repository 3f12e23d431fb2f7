//! While the store doesn't answer, a holder may live on promises: of so many members not to stand against it that nobody else
//! can be elected.
//!
//! A promise holds for T from when it was asked for, on the clock of whoever gives it; the holder counts from before it asked. So it
//! is worth just what a beat is (see [`lease`](crate::lease)), and lasts no longer. Where commits wait for `k` members, `k` of them
//! are enough, as those who are left are too few to elect; else all that may stand have to promise.
//!
//! What a member has promised is gone with its agent. The next one waits as if it had promised just before.

use crate::effect::Reply;
use crate::node::{Node, Out};
use crate::quorum::Quorum;
use crate::store::{LeaseRecord, Record};
use crate::{DataDirId, Epoch, Event, Lsn, Name, Nonce, Role, Span, Time};
use alloc::vec::Vec;

/// Whom a holder's agent has to ask for a promise, and what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailsafeRequest {
    /// The reign it is about.
    pub epoch: Epoch,
    /// Its mark.
    pub nonce: Nonce,
    /// For how long.
    pub ttl: Span,
    /// How far this member's WAL goes.
    pub end: Lsn,
    /// The members. Not all of them may be needed.
    pub members: Vec<Name>,
}

/// What a member has promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Bound {
    /// The reign whose holder it doesn't stand against.
    pub epoch: Epoch,
    /// Nor pledges, before then.
    pub until: Time,
    /// How far that holder's WAL went.
    pub end: Lsn,
}

/// A member has promised not to stand against a holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct FailsafeGrant {
    /// Who.
    pub member: Name,
    /// The reign it is about.
    pub epoch: Epoch,
    /// When the holder had not yet asked for it.
    pub asked: Time,
}

impl Node {
    /// Whom this node's agent has to ask for a promise now, as no beat is confirmed. More than are needed: whoever has promised also
    /// knows that this one lives, if an operator wants to replace it.
    pub fn failsafe_request(&self, now: Time) -> Option<FailsafeRequest> {
        let lease = self.lease.as_ref().filter(|_| matches!(self.role, Role::Primary(_)))?;
        let wanted = self.config.failsafe || self.may_be_outvoted();
        // A little later than the next beat was due.
        let pause = Span(self.beat_every().0 * 5 / 4);
        let missing = self.is_in_failsafe() || now >= self.sure_since()? + pause;
        let due = |name: &Name| lease.promises.get(name).is_none_or(|asked| now >= *asked + pause);
        let others = self.view.members.keys().filter(|name| **name != self.config.me && due(name));
        let members: Vec<_> = others.filter(|_| wanted && missing).cloned().collect();
        let (epoch, nonce, ttl, end) =
            (lease.epoch, lease.nonce, self.config.ttl, self.end_of(lease.epoch, false));
        (!members.is_empty()).then_some(FailsafeRequest { epoch, nonce, ttl, end, members })
    }

    /// Whether the store hasn't confirmed for a while that this node holds the lease, and others vouch for it.
    pub fn is_in_failsafe(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.covered.is_some() && self.sure_since() == lease.covered)
    }

    /// On whose promises that is, as far as they last.
    pub fn failsafe_grantors(&self, now: Time) -> impl Iterator<Item = &Name> {
        let lease = self.lease.iter().filter(|_| self.is_in_failsafe());
        let length = self.config.lease_duration();
        let promises = lease.flat_map(|lease| &lease.promises);
        promises.filter(move |(_, asked)| now < **asked + length).map(|(name, _)| name)
    }

    /// Takes a promise.
    pub(crate) fn promised(&mut self, out: &mut Out, promise: FailsafeGrant) {
        let Some(lease) = self.lease.as_mut().filter(|lease| lease.epoch == promise.epoch) else { return };
        let asked = lease.promises.entry(promise.member).or_default();
        *asked = promise.asked.max(*asked);
        self.live_on_promises(out);
    }

    /// Counts on what was promised so far. Whoever stops its PostgreSQL doesn't: that has to end.
    pub(crate) fn live_on_promises(&mut self, out: &mut Out) {
        let (lived, length) = (self.is_in_failsafe(), self.config.lease_duration());
        // Whoever was away may find this before its fence, which has fallen: somebody else may lead by now.
        let lasts = self.fence().is_some_and(|fence| out.now < fence);
        let counts = self.config.failsafe && lasts && matches!(self.role, Role::Primary(_));
        let Some(since) = self.covered_since(out.now).filter(|_| counts) else { return };
        let Some(lease) = &mut self.lease else { return };
        if since + length > lease.authority {
            (lease.covered, lease.authority) = (Some(since), since + length);
            if !lived {
                out.tell(Event::LivesOnPromises);
            }
            self.arm(out);
        }
    }

    /// From when on it is certain for T that nobody else is elected, by whichever rule the store may hold; `now` if nobody else may be.
    pub(crate) fn covered_since(&self, now: Time) -> Option<Time> {
        let (lease, rule) = (self.lease.as_ref()?, self.view.rule.as_ref()?);
        let covered = |quorum: &Quorum| {
            let mut asked: Vec<_> =
                quorum.members.keys().filter_map(|name| lease.promises.get(name)).collect();
            asked.sort_unstable();
            match quorum.members.len() + 1 - quorum.seals_needed() {
                0 => Some(now),
                needed => asked.iter().rev().nth(needed - 1).map(|asked| **asked),
            }
        };
        let sent = lease.sending.iter().flat_map(|sending| &sending.put);
        let sent =
            sent.filter_map(|record| if let Record::Rule(rule) = record { Some(&rule.quorum) } else { None });
        let unsettled = lease.unsettled.iter().filter_map(|unsettled| unsettled.rule.as_ref());
        let rules = sent.chain(unsettled).chain([&rule.quorum]).map(covered);
        rules.min().flatten().filter(|_| self.admitted() == lease.epoch)
    }

    /// Gives a promise to the holder of this reign, if it can. Only that one knows its mark.
    pub(crate) fn promise(&mut self, epoch: Epoch, nonce: Nonce, ttl: Span, promise: Bound) -> Reply {
        let reign = self.view.reign.as_ref();
        let named = reign
            .is_some_and(|reign| (reign.epoch, reign.nonce) == (epoch, nonce) && reign.released.is_none());
        // The store may be gone since this agent began, too.
        let known = named || (reign.is_none() && self.saved.lineage.last() == Some(&(epoch, nonce)));
        let longest = reign.map_or(Span::ZERO, |reign| reign.ttl).max(self.config.ttl);
        let stands = matches!(self.role, Role::Candidate(_) | Role::Claiming(_)) || self.lease.is_some();
        let newest = epoch >= self.saved.highest;
        let given = known && ttl <= longest && newest && !stands && !self.may_have_pledged(epoch);
        if given {
            self.bind(promise);
        }
        Reply::Promises(given)
    }

    /// Whether others may be elected by what this member has pledged about this reign, perhaps with a copy that was replaced since.
    pub(crate) fn may_have_pledged(&self, epoch: Epoch) -> bool {
        let known = self.view.pledges.get(&self.config.me);
        let forgotten = self.saved.copy == DataDirId(0) && self.is_synchronous();
        forgotten
            || self.saved.pledged >= epoch
            || known.is_some_and(|pledge| pledge.held && pledge.epoch >= epoch)
    }

    /// Takes note of a promise.
    pub(crate) fn bind(&mut self, promise: Bound) {
        let Bound { epoch, until, end } = promise;
        let before = self.bound.take().unwrap_or(promise);
        let end = if before.epoch == epoch { end.max(before.end) } else { end };
        self.bound = Some(Bound { epoch, until: until.max(before.until), end });
    }

    /// Until when this member has promised the present holder not to stand.
    pub fn granted_until(&self) -> Time {
        let reign = self.view.reign.as_ref();
        let reign = reign.filter(|reign| reign.released.is_none() && reign.holder != self.config.me);
        let bound = self.bound.filter(|bound| reign.is_some_and(|reign| bound.epoch >= reign.epoch));
        bound.map_or(Time(0), |bound| bound.until)
    }

    /// When the lease of another member has lapsed that isn't given back, as far as this node can tell.
    pub fn lease_expiry(&self, reign: &LeaseRecord) -> Time {
        (self.seen + self.patience(reign)).max(self.granted_until())
    }

    /// How far the last holder's WAL went, as it has said: in the store, or when it asked for a promise.
    pub fn published_wal_end(&self) -> Lsn {
        let asked =
            self.bound.filter(|bound| bound.epoch == self.view.epoch()).map_or(Lsn(0), |bound| bound.end);
        self.view.beat.as_ref().map_or(Lsn(0), |beat| beat.end).max(asked)
    }
}
