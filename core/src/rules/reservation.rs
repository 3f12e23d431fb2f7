//! Makes elections skip timeline numbers that another server has archived.

use crate::protocol::records::WalSeal;
use crate::protocol::view::View;
use crate::types::{DataDirId, Epoch, Name, Position};

/// The name under which a [`reservation`] is stored.
pub const RESERVATION: &str = "@archive";

/// The most timeline numbers that a [`reservation`] makes an election skip.
pub const RESERVED_MAX: u32 = 1_000;

/// The record that makes elections skip the timeline numbers up to `used`, which another server has archived.
///
/// It has the form of a withdrawn WAL seal, which agents of every version can read and no election counts.
pub fn reservation(used: Epoch) -> WalSeal {
    let member = RESERVATION.into();
    let position = Position::default();
    WalSeal { member, epoch: used, held: false, position, copy: DataDirId(0) }
}

/// The highest timeline number that a [`reservation`] excludes from elections; 0 without one.
pub fn reserved(view: &View) -> Epoch {
    let used = view.wal_seals.get(&Name::from(RESERVATION)).map(|record| record.epoch);
    used.filter(|used| used.0.saturating_sub(view.epoch().0) <= RESERVED_MAX).unwrap_or_default()
}
