//! The answers of the other site's servers, and the result of a decision.

use crate::protocol::instance::Data;
use crate::types::SystemId;
use alloc::string::String;

/// A server of the other site.
#[derive(Clone, Debug)]
pub struct Upstream {
    /// Its address, for messages.
    pub address: String,
    /// What it has answered.
    pub server: Server,
}

/// The state of a server of the other site.
#[derive(Clone, Debug)]
pub enum Server {
    /// It accepts writes.
    Primary(Data),
    /// It is in recovery.
    Standby(Data),
    /// Its host refuses the connection, so PostgreSQL is not running there.
    Stopped,
    /// It did not answer.
    Unreached,
}

impl Upstream {
    /// The `server` at this `address`.
    pub fn new(address: String, server: Server) -> Upstream {
        Upstream { address, server }
    }
}

/// A server that has answered.
pub(super) struct Answer<'a> {
    pub address: &'a str,
    pub wal: &'a Data,
    pub is_primary: bool,
}

pub(super) fn answers(upstreams: &[Upstream]) -> impl Iterator<Item = Answer<'_>> {
    upstreams.iter().filter_map(|Upstream { address, server }| match server {
        Server::Primary(wal) => Some(Answer { address, wal, is_primary: true }),
        Server::Standby(wal) => Some(Answer { address, wal, is_primary: false }),
        Server::Stopped | Server::Unreached => None,
    })
}

/// A server that does not belong to this cluster's database system.
#[derive(Debug)]
pub(super) struct OtherSystem<'a> {
    address: &'a str,
    theirs: SystemId,
    ours: SystemId,
}

impl OtherSystem<'_> {
    pub(super) fn find(upstreams: &[Upstream], ours: SystemId) -> Option<OtherSystem<'_>> {
        let other = answers(upstreams).find(|answer| answer.wal.system != ours)?;
        Some(OtherSystem { address: other.address, theirs: other.wal.system, ours })
    }
}

impl core::fmt::Display for OtherSystem<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let OtherSystem { address, theirs, ours } = self;
        write!(
            f,
            "{address} belongs to another database system: its system identifier is {theirs}, and this \
             cluster's is {ours}"
        )
    }
}

/// What a promotion or a demotion needs from the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// It loses no commit.
    Lossless,
    /// It needs no consent, because it gives up only what the disaster or an earlier promotion has lost
    /// already.
    Event,
    /// It needs the consent to a loss, or cannot be verified.
    Loss,
    /// It is refused even with that consent.
    Refused,
}

/// The judgement of a promotion or a demotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Risk {
    /// What it needs from the operator.
    pub severity: Severity,
    /// WAL that is on its way may remove the risk, so the command looks again for a while.
    pub is_transient: bool,
    /// What it would lose, and the remedy.
    pub text: String,
}

impl Risk {
    /// The risk of a change whose facts cannot be collected, for the reason in `text`.
    pub fn unverified(text: String) -> Risk {
        Risk { severity: Severity::Loss, is_transient: false, text }
    }

    /// Whether the change may go ahead without the operator's consent to a loss.
    pub fn is_permitted(&self) -> bool {
        matches!(self.severity, Severity::Lossless | Severity::Event)
    }
}
