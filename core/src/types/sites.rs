//! The sites of a cluster's members, and the setting that chooses synchronous standbys by site.

use super::ids::Name;
use alloc::collections::BTreeMap;
use alloc::string::String;

/// Patroni's `synchronous_cross_site`. Local and remote are relative to the primary's site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum CrossSite {
    /// Sites do not affect the choice.
    #[default]
    Any,
    /// Only remote standbys.
    RemoteOnly,
    /// Remote standbys, and others if those are too few.
    PreferRemote,
    /// Only local standbys.
    LocalOnly,
    /// Local standbys, and others if those are too few.
    PreferLocal,
    /// One standby of each site in turn, beginning with the remote sites.
    Balanced,
}

impl CrossSite {
    /// Every mode.
    pub const ALL: &[CrossSite] = &[
        CrossSite::Any,
        CrossSite::RemoteOnly,
        CrossSite::PreferRemote,
        CrossSite::LocalOnly,
        CrossSite::PreferLocal,
        CrossSite::Balanced,
    ];

    /// The value in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            CrossSite::Any => "any",
            CrossSite::RemoteOnly => "remote_only",
            CrossSite::PreferRemote => "prefer_remote",
            CrossSite::LocalOnly => "local_only",
            CrossSite::PreferLocal => "prefer_local",
            CrossSite::Balanced => "balanced",
        }
    }

    /// The mode with this [`name`](Self::name), in any case.
    pub fn parse(text: &str) -> Option<CrossSite> {
        CrossSite::ALL.iter().copied().find(|mode| mode.name().eq_ignore_ascii_case(text))
    }

    /// Whether the mode asks that each commit reaches another site.
    pub fn wants_remote(self) -> bool {
        matches!(self, CrossSite::RemoteOnly | CrossSite::PreferRemote | CrossSite::Balanced)
    }
}

/// The site of each member that has one. A site is a group of hosts that can fail together, such as an availability zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct Sites {
    /// How the leader chooses its synchronous standbys.
    pub cross_site: CrossSite,
    /// The site of each member, including members that are down.
    pub members: BTreeMap<Name, String>,
}

impl Sites {
    /// Creates the value.
    pub fn new(cross_site: CrossSite, members: BTreeMap<Name, String>) -> Sites {
        Sites { cross_site, members }
    }

    /// The site of a member, if it is known.
    pub fn of(&self, name: &Name) -> Option<&str> {
        self.members.get(name).map(String::as_str)
    }
}
