//! Decides where a proxy sends new sessions, and which sessions it cuts.
//!
//! A [`Router`] has two sources. The lease record names the leader, and may be arbitrarily old. A member's [`Answer`] says
//! for how long its server may be given clients. The two decisions rest on different evidence:
//!
//! - **A new session needs a current confirmation** from the leader's agent. It counts from the sending of the request, so it
//!   ends before another member can be elected. Without one, connections are held.
//! - **A session is cut only on evidence** that its server is deposed: a later epoch, or a released lease. Silence cuts nothing,
//!   because an agent may be restarting or overloaded, and fencing stops an isolated primary anyway.

#[cfg(test)]
mod tests;

pub use crate::rules::offer::{Answer, LONGEST_CONFIRMATION, LONGEST_WAIT, Offer};

use crate::protocol::records::LeaseRecord;
use crate::types::{Epoch, FOREVER, Lsn, NEVER, Name, Span, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// How long neither the store nor the leader must have reported an epoch before a lower one replaces it, as after the cluster
/// was created again.
pub const FORGET_AFTER: Span = Span::secs(5);

/// The time that all members get to answer a new router, and that standbys get to follow a new leader.
pub const SETTLE_TIME: Span = Span::secs(1);

/// The settings of the read-only port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOnly {
    /// The most WAL, in bytes, that a standby may have left to replay.
    pub max_lag: u64,
    /// Whether the leader takes the sessions while no standby qualifies.
    pub fallback: bool,
}

impl Default for ReadOnly {
    fn default() -> ReadOnly {
        ReadOnly { max_lag: 16 << 20, fallback: true }
    }
}

/// The decisions for one port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The members that get new sessions. If there are none, connections are held.
    pub open: Vec<Name>,
    /// The time from which `open` must not be used, even if the router has not run again.
    pub until: Time,
    /// The members on which sessions continue, including those in `open`. All other sessions are cut.
    pub keep: Vec<Name>,
}

/// The decisions at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// The epoch of the newest known leader; 0 if there is none.
    pub epoch: Epoch,
    /// The route to the leader. It names at most one member.
    pub read_write: Route,
    /// The route to the standbys.
    pub read_only: Route,
}

impl Routes {
    /// Sends new read-only sessions only to the standbys in the proxy's site, if one of them qualifies. Other sessions continue.
    #[must_use]
    pub fn preferring(mut self, is_local: impl Fn(&Name) -> bool) -> Routes {
        if self.read_only.open.iter().any(&is_local) {
            self.read_only.open.retain(is_local);
        }
        self
    }
}

/// The routing state of one proxy. All times are on the proxy's clock.
#[derive(Clone, Debug, Default)]
pub struct Router {
    leader: Option<Leader>,
    members: BTreeMap<Name, Member>,
    first_answer: Option<Time>,
    has_store: bool,
}

/// The holder of the newest known epoch.
#[derive(Clone, Debug)]
struct Leader {
    name: Name,
    epoch: Epoch,
    learned_at: Time,
    /// When the store or the leader last reported this epoch.
    heard_at: Time,
    released_at: Option<Time>,
    /// The store shows the lease of maintenance mode.
    is_unfenced: bool,
    /// When its agent last reported the state of the server, and until when that server admits clients.
    confirmed: Option<(Time, Time)>,
    serving_since: Option<Time>,
    wal_end: Lsn,
}

#[derive(Clone, Debug, Default)]
struct Member {
    /// When the request for its latest answer was sent.
    asked: Time,
    /// When it was last known to hold a lease, unless it has been a standby since. Its server may be writable.
    led_at: Option<Time>,
    standby: Option<Standby>,
}

#[derive(Clone, Copy, Debug)]
struct Standby {
    until: Time,
    follows: Option<Epoch>,
    /// It has followed a leader during this unbroken series of answers. Diverged data never does.
    has_followed: bool,
    replayed: Lsn,
    wal_end: Lsn,
    noloadbalance: bool,
}

impl Router {
    /// Takes in the store's lease record, which was current at some time after `asked`.
    pub fn observe_lease(&mut self, record: &LeaseRecord, asked: Time, now: Time) {
        self.has_store = true;
        let Some(leader) = self.consider(&record.holder, record.epoch, Some(asked), now) else { return };
        leader.is_unfenced = record.ttl == FOREVER;
        if record.released.is_some() {
            leader.released_at.get_or_insert(now);
        }
        if let Some((at, until)) = &mut leader.confirmed
            && *until == NEVER
            && *at < asked
            && !leader.is_unfenced
        {
            *until = Time(0);
        }
    }

    /// Takes in the answer of the member `name` to a request that was sent at `asked`.
    pub fn observe_answer(&mut self, name: &Name, answer: &Answer, asked: Time, now: Time) {
        self.first_answer.get_or_insert(now);
        let member = self.members.entry(name.clone()).or_default();
        if asked < member.asked || answer.offer == Offer::Unknown {
            return;
        }
        member.asked = asked;
        let before = member.standby.take().filter(|standby| now < standby.until);
        let until = answer.valid_until(asked);
        match answer.offer {
            Offer::Leader { epoch, wal_end, .. } => {
                member.led_at = Some(now);
                return self.observe_leader(name, epoch, wal_end, until, (asked, now));
            }
            Offer::Standby { follows, replayed, wal_end, noloadbalance } => {
                let has_followed = follows.is_some() || before.is_some_and(|standby| standby.has_followed);
                member.standby =
                    Some(Standby { until, follows, has_followed, replayed, wal_end, noloadbalance });
                member.led_at.take_if(|led_at| *led_at < asked);
            }
            Offer::Down | Offer::Unknown => {}
        }
        if let Some(leader) = self.leader.as_mut().filter(|leader| leader.name == *name) {
            leader.confirmed = Some((now, Time(0)));
        }
    }

    fn observe_leader(&mut self, name: &Name, epoch: Epoch, end: Lsn, until: Time, times: (Time, Time)) {
        let (asked, now) = times;
        // A leader that was replaced in maintenance mode may still confirm itself, so only the store, if there is one, can
        // lower the epoch.
        let may_lower = if !self.has_store && now < until { Some(asked) } else { None };
        let Some(leader) = self.consider(name, epoch, may_lower, now) else { return };
        // A confirmation that was requested after a release shows that the store was restored or the cluster replaced.
        leader.released_at.take_if(|released_at| *released_at < asked && now < until);
        leader.confirmed = Some((now, until));
        leader.wal_end = end;
        if now < until {
            leader.serving_since.get_or_insert(now);
        }
    }

    /// Compares a report that `name` leads `epoch` with the known leader, and returns that leader if the report is about it.
    /// `may_lower` is the time of the request, if its source is trusted to replace a higher epoch.
    fn consider(
        &mut self,
        name: &Name,
        epoch: Epoch,
        may_lower: Option<Time>,
        now: Time,
    ) -> Option<&mut Leader> {
        let is_known = self.leader.as_ref().is_some_and(|it| it.epoch == epoch && it.name == *name);
        let replaces = |known: &Leader| {
            epoch > known.epoch || may_lower.is_some_and(|asked| asked >= known.heard_at + FORGET_AFTER)
        };
        if !is_known {
            if !self.leader.as_ref().is_none_or(replaces) {
                return None;
            }
            self.members.entry(name.clone()).or_default().led_at = Some(now);
            self.leader = Some(Leader::new(name.clone(), epoch, now));
        }
        let leader = self.leader.as_mut()?;
        leader.heard_at = now;
        Some(leader)
    }

    /// The decisions at `now`.
    pub fn routes(&self, read_only: ReadOnly, now: Time) -> Routes {
        let read_write = self.route_to_leader(now);
        let epoch = self.leader.as_ref().map_or(Epoch(0), |leader| leader.epoch);
        Routes { epoch, read_only: self.route_to_standbys(read_only, &read_write, now), read_write }
    }

    /// The next time after `now` at which the decisions may change without an input.
    pub fn deadline(&self, now: Time) -> Option<Time> {
        let of_leader = self.leader.iter().flat_map(|leader| {
            let settled = [Some(leader.learned_at), leader.serving_since].map(|it| Some(it? + SETTLE_TIME));
            settled.into_iter().chain([leader.confirmed.map(|(_, until)| until)])
        });
        let of_standbys = self.members.values().map(|member| Some(member.standby?.until));
        let settled = self.first_answer.map(|first| first + SETTLE_TIME);
        of_leader.chain(of_standbys).chain([settled]).flatten().filter(|at| now < *at && *at < NEVER).min()
    }

    fn route_to_leader(&self, now: Time) -> Route {
        let may_be_writable = |name| self.members.get(name).is_some_and(|member| member.led_at.is_some());
        let leader = self.leader.as_ref().filter(|it| it.released_at.is_none() && may_be_writable(&it.name));
        let Some(leader) = leader else { return Route::default() };
        let keep = Vec::from([leader.name.clone()]);
        let until = leader.admits_until(now);
        if now < until {
            Route { open: keep.clone(), until, keep }
        } else {
            Route { keep, ..Route::default() }
        }
    }

    fn route_to_standbys(&self, options: ReadOnly, to_leader: &Route, now: Time) -> Route {
        let mut route = Route { until: NEVER, ..Route::default() };
        for (name, member) in self.members.iter().filter(|(_, member)| member.led_at.is_none()) {
            route.keep.push(name.clone());
            if let Some(standby) = member.standby.filter(|it| self.qualifies(it, options.max_lag, now)) {
                route.open.push(name.clone());
                route.until = route.until.min(standby.until);
            }
        }
        if options.fallback {
            route.keep.extend_from_slice(&to_leader.keep);
            let all_had_time = self.first_answer.is_none_or(|first| now >= first + SETTLE_TIME);
            if route.open.is_empty() && all_had_time {
                route.open = to_leader.open.clone();
                route.until = to_leader.until;
            }
        }
        route
    }

    fn qualifies(&self, standby: &Standby, max_lag: u64, now: Time) -> bool {
        // Reads continue during an election, when standbys follow no leader.
        let settled = self.leader.as_ref().filter(|leader| {
            now < leader.admits_until(now) && leader.serving_since.is_some_and(|at| now >= at + SETTLE_TIME)
        });
        let is_in_history = settled.map_or(standby.has_followed, |it| standby.follows == Some(it.epoch));
        // A standby that is cut off from the store and the leader does not know that it lags.
        let wal_end = self.leader.as_ref().map_or(Lsn(0), |leader| leader.wal_end).max(standby.wal_end);
        let lag = wal_end.0.saturating_sub(standby.replayed.0);
        now < standby.until && is_in_history && lag <= max_lag && !standby.noloadbalance
    }
}

impl Leader {
    fn new(name: Name, epoch: Epoch, now: Time) -> Leader {
        Leader {
            name,
            epoch,
            learned_at: now,
            heard_at: now,
            released_at: None,
            is_unfenced: false,
            confirmed: None,
            serving_since: None,
            wal_end: Lsn(0),
        }
    }

    fn admits_until(&self, now: Time) -> Time {
        match self.confirmed {
            Some((_, until)) => until,
            // In maintenance mode PostgreSQL runs without its agent, and no member is elected automatically.
            None if self.is_unfenced && now >= self.learned_at + SETTLE_TIME => NEVER,
            None => Time(0),
        }
    }
}
