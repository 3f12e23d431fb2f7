//! The maintenance mode flag, and the work that must finish despite it.

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Maintenance {
    /// The cluster's configuration asks for maintenance mode.
    #[cfg_attr(feature = "serde", serde(rename = "wanted"))]
    requested: bool,
    /// This node stopped PostgreSQL or was about to start it, so it must bring the server up despite maintenance mode.
    #[cfg_attr(feature = "serde", serde(rename = "owes"))]
    must_recover: bool,
    /// Maintenance mode has ended, and the unfenced leader sends no heartbeats.
    #[cfg_attr(feature = "serde", serde(rename = "deserted"))]
    leader_missing: bool,
}

impl Maintenance {
    pub(crate) fn new(requested: bool) -> Maintenance {
        Maintenance { requested, must_recover: false, leader_missing: false }
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.requested
    }

    pub(crate) fn must_recover(&self) -> bool {
        self.must_recover
    }

    pub(crate) fn is_leader_missing(&self) -> bool {
        self.leader_missing
    }

    /// Turns maintenance mode on or off. `interrupted` means that this node is in the middle of stopping or
    /// starting PostgreSQL, so it must still bring the server up.
    pub(crate) fn set_requested(&mut self, requested: bool, interrupted: bool) {
        if requested != self.requested {
            *self = Maintenance { requested, must_recover: requested && interrupted, leader_missing: false };
        }
    }

    /// Keeps this node managing PostgreSQL until the server is up. Has no effect outside maintenance mode.
    pub(crate) fn require_recovery(&mut self) {
        self.must_recover = self.requested;
    }

    pub(crate) fn end_recovery(&mut self) {
        self.must_recover = false;
    }

    /// Records whether the unfenced leader has stopped sending heartbeats. Returns true if it has just gone
    /// missing.
    pub(crate) fn set_leader_missing(&mut self, missing: bool) -> bool {
        !core::mem::replace(&mut self.leader_missing, missing) && missing
    }
}
