//! The argument and the result of [`Node::step`](crate::Node::step). Unlike [`Input`] and [`Effect`], these types can gain variants.

use super::conditions::{Conditions, Finding, LocalAddress, Standbys};
use super::effect::Effect;
use super::input::Input;
use super::inquiry::{Answer, Inquiry};
use super::notice::Notice;
use super::peer::Release;
use crate::types::{Config, DataDirId, Epoch, Name, OpId, Options, Span, Time};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Anything that can change a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Message {
    /// A timer, a command, or news from the store, PostgreSQL or the guard.
    Input(Input),
    /// New settings. Without options, the node keeps those that it has.
    ///
    /// The configuration must be [valid](Config::validate). Its `me`, `machine` and `paused` fields are ignored. All other settings
    /// apply at once, except that a leader defers the lease timings (`ttl`, `drift`, `stop_budget`, `beat_every`, `store_patience`,
    /// `demote_lead` and `suspect_after`) until a heartbeat has published a lease that covers them.
    Configure(Arc<Config>, Option<Options>),
    /// The result of an [`Action::Ask`]. It is ignored if the inquiry is no longer open.
    Answer(OpId, Answer),
    /// The bytes of WAL that the standby has received but not replayed. Changes below
    /// [`BACKLOG_MARGIN`](crate::successor::BACKLOG_MARGIN) need not be reported.
    ReplayBacklog(u64),
    /// For how long no agent will renew the lease, as during a live upgrade; `None` once that is over. The node extends the lease.
    Absence(Option<Span>),
    /// The standby must restart to load the copy of a logical slot. The node does that unless commits depend on this member. It
    /// replies to request 0.
    SlotCopyAwaitsRestart,
    /// The standby has paused replay, because a limit such as `max_connections` is lower than on the primary. The node restarts it,
    /// and replies to request 0.
    LimitsTooLow,
    /// New measurements of the host. From the next observation on, they decide whether its disk counts as full.
    Conditions(Conditions),
    /// The members whose PostgreSQL is running or starting. An exiting primary gives them time to connect.
    RunningMembers(Vec<Name>),
    /// What has become of the address at which PostgreSQL is reached. It is reported about once a second while the address is missing,
    /// and once when it is back. [`Node::address_verdict`](crate::Node::address_verdict) gives the result.
    Address(LocalAddress, Standbys),
    /// PostgreSQL runs on an older copy of this data directory. The caller reports that before the result of every probe, and refuses
    /// to start such a copy itself. A primary is killed. A standby takes no part in elections, and is stopped when maintenance mode ends.
    Reverted(DataDirId),
    /// Whether a volume of PostgreSQL is read-only or returns I/O errors. A primary then shows no sign of working, and a standby is
    /// not promoted.
    StorageFails(bool),
    /// The host of this remote standby has answered no connection request, so the primary need not wait for it.
    HostUnreachable(Name),
    /// A leader that cannot reach the store asks this standby to release its lease.
    Release(Release),
    /// Something that the caller has found out on its own.
    Found(Finding),
    /// Whether a [procedure](crate::policy::procedure) needs the cluster without a primary. A leader then shuts down and releases its
    /// lease, no member is elected or gives a failsafe grant, and a stopped server stays down. Fencing stays in effect.
    Hold(bool),
    /// The shutdown for a requested switchover would abort transactions that its requester wants to keep. If the leader is writing
    /// the checkpoint for it, it refuses the request as [`NotEligible`](crate::store::Refusal::NotEligible). An exit is not postponed.
    PostponeSwitchover,
}

impl From<Input> for Message {
    fn from(input: Input) -> Message {
        Message::Input(input)
    }
}

/// Anything that a node asks of its caller. Actions must be started in order.
///
/// A caller may ignore the variants that it does not know: the node depends on them only if one of its [`Options`] says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A request to the store, PostgreSQL or the guard, a reply, an event or the exit.
    Effect(Effect),
    /// Find something out. The work can be cancelled once [`Node::inquiries`](crate::Node::inquiries) no longer lists it.
    Ask(Inquiry),
    /// Report a decision to the log and the journal.
    Report(Notice),
    /// Tell the guard, whose kill deadline has passed, to keep PostgreSQL suspended. An [`Effect::Arm`] for the same epoch resumes it.
    /// Answered like that effect, and by [`Guard::Idle`](crate::Guard::Idle) if the guard kills PostgreSQL instead.
    Suspend {
        /// The epoch of the lease.
        epoch: Epoch,
        /// When the guard kills PostgreSQL.
        until: Time,
    },
}

impl Action {
    /// The log message, if this action reports an event or a notice.
    pub fn text(&self) -> Option<String> {
        match self {
            Action::Effect(Effect::Tell(event)) => Some(event.to_string()),
            Action::Report(notice) => Some(notice.to_string()),
            Action::Effect(_) | Action::Ask(_) | Action::Suspend { .. } => None,
        }
    }

    /// The effect, if this action is one.
    pub fn into_effect(self) -> Option<Effect> {
        match self {
            Action::Effect(effect) => Some(effect),
            Action::Ask(_) | Action::Report(_) | Action::Suspend { .. } => None,
        }
    }
}
