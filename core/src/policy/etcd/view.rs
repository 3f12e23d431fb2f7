//! One agent's observation of the etcd cluster.

use alloc::string::String;
use alloc::vec::Vec;

/// The ID that etcd assigns to a member. A removed member's ID is never used again.
pub type MemberId = u64;

/// How many Raft entries a member may be behind the leader and still count as healthy. The members are asked at slightly
/// different times, so their indexes rarely match.
pub(crate) const LAG_ENTRIES_MAX: u64 = 200;

/// The member list and each member's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The cluster's ID.
    pub cluster_id: u64,
    /// The leader, if a linearizable read has just succeeded. `members` must then have been read after it, from the same endpoint,
    /// because etcd 3.4 answers a member list request from local state.
    pub leader: Option<MemberId>,
    /// The Raft term.
    pub term: u64,
    /// The revision of the key-value store.
    pub revision: u64,
    /// Whether the NOSPACE alarm is raised.
    pub no_space: bool,
    /// All voters and learners.
    pub members: Vec<Member>,
}

/// An entry of the member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member's ID.
    pub id: MemberId,
    /// The member's name; empty until it has started for the first time.
    pub name: String,
    /// The URL at which the other members reach it.
    pub peer_url: String,
    /// Whether it replicates without voting.
    pub is_learner: bool,
    /// Its answer to a status request; `None` if it gave none, or answered with another member's ID.
    pub status: Option<Status>,
}

/// A member's report about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The leader that it follows.
    pub leader: Option<MemberId>,
    /// The index of the last Raft entry that it has applied.
    pub applied_index: u64,
    /// The size of its database file, in bytes.
    pub db_size: u64,
    /// The part of `db_size` that is not free space.
    pub db_size_in_use: u64,
}

impl Member {
    /// Returns the member's name, or its peer URL if it has no name yet.
    pub fn label(&self) -> &str {
        if self.name.is_empty() { &self.peer_url } else { &self.name }
    }
}

impl View {
    /// Returns the member with this ID.
    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns the learner. etcd admits one at a time.
    pub fn learner(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.is_learner)
    }

    /// Whether `member` has started, follows the leader and has caught up with it.
    pub fn is_healthy(&self, member: &Member) -> bool {
        let leader = self.leader.and_then(|id| self.member(id)?.status);
        let (Some(status), Some(leader)) = (member.status, leader) else { return false };
        !member.name.is_empty()
            && status.leader == self.leader
            && leader.applied_index.saturating_sub(status.applied_index) <= LAG_ENTRIES_MAX
    }

    /// Whether the healthy voters are a majority even while member `id` is unavailable.
    pub fn has_quorum_without(&self, id: MemberId) -> bool {
        let others = self.voters().filter(|voter| voter.id != id && self.is_healthy(voter));
        others.count() > self.voters().count() / 2
    }

    /// Returns the healthy voter to which the leader should hand over, if possible not the one named `avoid`.
    pub fn successor(&self, avoid: Option<&str>) -> Option<MemberId> {
        let candidates =
            self.voters().filter(|voter| Some(voter.id) != self.leader && self.is_healthy(voter));
        candidates.min_by_key(|voter| (Some(voter.name.as_str()) == avoid, voter.id)).map(|voter| voter.id)
    }
}

/// Builds a view from one letter per member: `V` and `L` are a healthy voter and learner, `v` and `l` do not answer, and `u` is a
/// learner that has never started. Member `n`, counted from 1, has the ID `n` and the name `dbn`. Member 1 is the leader.
#[cfg(test)]
pub(super) fn sketch(letters: &str) -> View {
    let status = Status { leader: Some(1), applied_index: 1_000, db_size: 1 << 20, db_size_in_use: 1 << 20 };
    let member = |(letter, id): (char, u64)| Member {
        id,
        name: if letter == 'u' { String::new() } else { alloc::format!("db{id}") },
        peer_url: alloc::format!("url{id}"),
        is_learner: !matches!(letter, 'V' | 'v'),
        status: letter.is_uppercase().then_some(status),
    };
    let members = letters.chars().zip(1..).map(member).collect();
    View { cluster_id: 7, leader: Some(1), term: 2, revision: 100, no_space: false, members }
}
