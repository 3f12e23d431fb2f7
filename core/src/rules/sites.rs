//! Chooses synchronous standbys by site, so that the cluster survives the loss of the leader's site.
//!
//! An election needs the WAL seals of all listed standbys but `acks - 1`. The other sites can therefore elect a leader, which has
//! every acknowledged commit, exactly if the quorum record lists fewer than `acks` standbys in the leader's site
//! ([`Home::survives_loss`]). A member whose site is unknown never counts as remote.
//!
//! The safety of commits does not depend on this module, because every choice passes through [`quorum`](super::quorum).

mod detour;
mod survival;
#[cfg(test)]
mod tests;

pub use self::survival::{Cluster, Weakness};
pub use crate::types::{CrossSite, Sites};

use crate::protocol::quorum::Quorum;
use crate::types::{Name, Span};
use alloc::vec::Vec;

/// How many bytes of WAL a standby may be behind the furthest one when it replaces a working synchronous standby. Commits wait
/// until it has received them.
pub(crate) const READY_LAG_BYTES_MAX: u64 = 16 << 20;

/// How long the host of a standby that is [replaced early](Home::replaces_early) has to answer a connection request.
pub const UNREACHABLE_AFTER: Span = Span::millis(600);

/// The interval at which a primary with such standbys checks whether they lack WAL.
pub const WATCH_INTERVAL: Span = Span::millis(400);

/// The sites as seen from that of a leader.
#[derive(Clone, Copy, Debug)]
pub struct Home<'a> {
    sites: &'a Sites,
    site: &'a str,
}

/// A standby that may acknowledge commits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standby<'a> {
    pub name: &'a Name,
    /// Commits would not stall if they began to wait for it.
    pub is_ready: bool,
}

impl<'a> Home<'a> {
    /// Returns `None` if the `leader` has no site.
    pub fn of(sites: &'a Sites, leader: &Name) -> Option<Home<'a>> {
        Some(Home { sites, site: sites.of(leader)? })
    }

    /// The leader's site.
    pub fn site(&self) -> &'a str {
        self.site
    }

    /// The configured mode.
    pub fn mode(&self) -> CrossSite {
        self.sites.cross_site
    }

    /// Whether the member is in the leader's site.
    pub fn is_local(&self, name: &Name) -> bool {
        self.sites.of(name) == Some(self.site)
    }

    /// Whether the member is known to be in another site.
    pub fn is_remote(&self, name: &Name) -> bool {
        self.sites.of(name).is_some_and(|site| site != self.site)
    }

    /// Whether the mode ever lets this member acknowledge commits.
    pub fn allows(&self, name: &Name) -> bool {
        match self.mode() {
            CrossSite::RemoteOnly => self.is_remote(name),
            CrossSite::LocalOnly => self.is_local(name),
            _ => true,
        }
    }

    /// Whether the mode keeps this member in reserve while better standbys stream.
    pub(crate) fn may_leave_out(&self, name: &Name) -> bool {
        match self.mode() {
            CrossSite::Any | CrossSite::RemoteOnly | CrossSite::LocalOnly => false,
            CrossSite::PreferRemote => !self.is_remote(name),
            CrossSite::PreferLocal => !self.is_local(name),
            CrossSite::Balanced => true,
        }
    }

    /// Whether commits stop waiting for this standby as soon as its host is unreachable, and not only after its silence of several
    /// seconds. With `remote_only`, no standby would take its place.
    pub fn replaces_early(&self, name: &Name) -> bool {
        matches!(self.mode(), CrossSite::PreferRemote | CrossSite::Balanced) && self.is_remote(name)
    }

    /// Whether the remote members of `quorum` have every acknowledged commit, and are enough for an election.
    pub fn survives_loss(&self, quorum: &Quorum) -> bool {
        let remote = quorum.members.keys().filter(|name| self.is_remote(name)).count();
        quorum.acks > 0 && remote >= quorum.seals_needed()
    }

    /// The standbys of which any `count` may acknowledge a commit, best first. Within a site, the order of `standbys` is kept.
    pub(crate) fn choose<'b>(&self, mut standbys: Vec<Standby<'b>>, count: usize) -> Vec<Standby<'b>> {
        standbys.retain(|standby| self.allows(standby.name));
        match self.mode() {
            CrossSite::Any | CrossSite::RemoteOnly | CrossSite::LocalOnly => standbys,
            CrossSite::PreferRemote => prefer(standbys, count, |name| self.is_remote(name)),
            CrossSite::PreferLocal => prefer(standbys, count, |name| self.is_local(name)),
            CrossSite::Balanced => self.balance(standbys, count),
        }
    }

    /// Takes the sites in turn. The remote standbys of the last round are all kept, so that one of them can fail.
    fn balance<'b>(&self, standbys: Vec<Standby<'b>>, count: usize) -> Vec<Standby<'b>> {
        let mut ordered: Vec<Turn<'b>> = Vec::new();
        for standby in standbys {
            let site = self.sites.of(standby.name);
            let is_peer = |turn: &&Turn| {
                self.sites.of(turn.standby.name) == site && turn.standby.is_ready == standby.is_ready
            };
            let rank = Rank {
                lags: !standby.is_ready,
                lacks_site: site.is_none(),
                round: ordered.iter().filter(is_peer).count(),
                is_local: self.is_local(standby.name),
            };
            ordered.push(Turn { rank, standby });
        }
        ordered.sort_by_key(|turn| turn.rank);
        let last = ordered.iter().take(count).next_back().map(|turn| turn.rank);
        ordered.retain(|turn| Some(turn.rank) <= last);
        ordered.into_iter().map(|turn| turn.standby).collect()
    }
}

/// The sort key of [`CrossSite::Balanced`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    lags: bool,
    lacks_site: bool,
    round: usize,
    is_local: bool,
}

struct Turn<'a> {
    rank: Rank,
    standby: Standby<'a>,
}

/// All preferred standbys, if enough of them are ready. Otherwise the others fill the shortage, and no more than that while a
/// preferred one can still be part of every commit.
fn prefer(
    mut standbys: Vec<Standby<'_>>,
    count: usize,
    is_preferred: impl Fn(&Name) -> bool,
) -> Vec<Standby<'_>> {
    let is_first_choice = |standby: &Standby| standby.is_ready && is_preferred(standby.name);
    let first_choices = standbys.iter().filter(|standby| is_first_choice(standby)).count();
    if first_choices >= count {
        standbys.retain(|standby| is_preferred(standby.name));
    }
    standbys
        .sort_by_key(|standby| (!is_first_choice(standby), is_preferred(standby.name), !standby.is_ready));
    if first_choices == 0 {
        let others = standbys.iter().filter(|standby| !is_preferred(standby.name)).count();
        standbys.truncate(others.max(count));
    } else if first_choices < count {
        standbys.truncate(count);
    }
    standbys
}
