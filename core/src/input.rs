//! Everything a node can learn.

use crate::instance::{Observation, OperationResult};
use crate::store::{Response, WatchEvent};
use crate::{Epoch, FailsafeGrant, Lsn, Name, Nonce, OpId, RequestId, Span, Time};

/// Something a node learns.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Input {
    /// The time of [`Node::deadline`](crate::Node::deadline) has come. May be late, or sent without need.
    Wake,
    /// The store's watch says something.
    News(WatchEvent),
    /// A request to the store was answered, or its time is over.
    Answered(OpId, Response),
    /// An order to PostgreSQL was carried out, or failed.
    Performed(OpId, OperationResult),
    /// The instance says something by itself: a process ended, a regular look.
    Instance(Observation),
    /// The guard says how it stands.
    Guard(Guard),
    /// Those have answered, or haven't for a while, whom [`Node::doubts`](crate::Node::doubts) has named.
    Contact(ProbeResult),
    /// One of those has promised something whom [`Node::pleads`](crate::Node::pleads) has named.
    Promised(FailsafeGrant),
    /// An operator, or another member, wants something.
    Operator(RequestId, Command),
}

/// What came of asking others for a sign of life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub struct ProbeResult {
    /// The epoch in which the leader was asked, or the next epoch if the query was for a [successor](crate::successor).
    pub epoch: Epoch,
    /// When.
    pub asked: Time,
    /// Enough of them have answered.
    pub answered: bool,
}

/// The guard's state as it acknowledged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Guard {
    /// It lets PostgreSQL run in recovery only.
    Idle,
    /// It kills every process of the instance at `until`.
    Armed {
        /// The reign it is armed for.
        epoch: Epoch,
        /// The fence.
        until: Time,
    },
    /// It is dead, or didn't answer in time. PostgreSQL must not run without it.
    Lost,
}

/// What can be asked of any member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Command {
    /// Move the primary to the named member, or to the best one.
    Switchover {
        /// To whom.
        to: Option<Name>,
    },
    /// Make this member the primary although it may lack commits: for when nobody else can be elected. It stands once
    /// the lease has lapsed or was given back, not before.
    Failover {
        /// The operator knows what may be lost, and vouches that the old primary is stopped. Without it nothing is done,
        /// and the answer says what may be lost.
        consent: bool,
    },
    /// Give up this member's copy of the data, and take a new one from the primary. The old one is kept aside.
    Reinit {
        /// What only this copy has may be lost with it. Without it nothing is done in that case, and the answer says
        /// what it has.
        consent: bool,
    },
    /// Stop this member's PostgreSQL in order, and start it again in the same role.
    Restart,
    /// The holder of a reign asks for the promise not to stand against it, as it doesn't reach the store.
    Promise {
        /// The reign.
        epoch: Epoch,
        /// Its mark.
        nonce: Nonce,
        /// For how long.
        ttl: Span,
        /// How far its WAL goes by now: whoever stands later is measured against that, too.
        end: Lsn,
    },
    /// People want everybody to keep their hands off, or not any more: what the cluster's settings say by now. It has no answer.
    Pause(bool),
    /// Stop this member: hand the lease over if it holds it, stop PostgreSQL, then exit.
    Shutdown,
}
