//! `primacy proxy`.

pub(super) mod doctor;
pub(super) mod drivers;
pub(super) mod routing;
pub(super) mod sessions;
