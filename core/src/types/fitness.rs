//! Whether a member's server answers correctly.

use core::fmt;

/// The worst known reason why a member's server would answer wrongly, ordered from best to worst. A member that has not been
/// examined is fit. An unfit one gets no reads, is no clone source, and leads only if no fitter one can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Fitness {
    /// No reason is known.
    #[default]
    Fit,
    /// The indexes were sorted with another version of a collation. A primary repairs that by rebuilding them.
    OtherCollations,
    /// PostgreSQL has read pages with a wrong checksum.
    CorruptPages,
    /// The host lacks a locale or a library that a database uses.
    MissingSoftware,
    /// A reason of a later release.
    #[cfg_attr(feature = "serde", serde(other))]
    Other,
}

impl Fitness {
    /// Whether no reason is known.
    pub fn is_fit(&self) -> bool {
        *self == Fitness::Fit
    }

    /// Whether the member would still answer wrongly as the primary.
    pub fn is_lasting(self) -> bool {
        self > Fitness::OtherCollations
    }
}

impl fmt::Display for Fitness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fitness::Fit => "fit",
            Fitness::OtherCollations => "other collation versions",
            Fitness::CorruptPages => "corrupt pages",
            Fitness::MissingSoftware => "a missing locale or library",
            Fitness::Other => "a fault that this release does not know",
        })
    }
}
