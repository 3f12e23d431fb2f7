//! The differences between etcd's versions, and which of them may run together.
//!
//! etcd does not enforce its own upgrade rules. A 3.6 member, even a learner, commits a Raft entry on which every 3.4 member
//! crashes at each start.

use alloc::format;
use alloc::string::String;
use core::fmt;

/// The releases of etcd 3 that share a minor version.
#[derive(Debug, PartialEq, Eq)]
pub struct Series {
    /// The oldest usable release. Earlier ones can lose committed writes.
    pub oldest: Version,
    /// The oldest release that etcd's maintainers recommend for production.
    pub recommended: Version,
    /// The oldest release that may run beside this series, or whose data it may open.
    pub oldest_peer: Version,
    /// The option that accepts a peer whose source address is not in its certificate.
    pub skip_peer_address_option: &'static str,
    /// The program that has the command `snapshot restore`.
    pub restore_tool: &'static str,
    /// Whether a member writes a Raft entry of the v2 API when it starts.
    pub writes_v2_entries: bool,
    /// Whether it can apply such entries. Only a Raft snapshot removes them from the log.
    pub reads_v2_entries: bool,
}

impl Series {
    /// Whether this is the step of an upgrade in which the v2 entries must leave the Raft log.
    pub fn removes_v2_entries(&self) -> bool {
        self.reads_v2_entries && !self.writes_v2_entries
    }
}

/// The supported series, oldest first. 3.4 is the first with learners.
pub const SERIES: &[Series] = &[
    Series {
        oldest: Version::new(3, 4, 0),
        recommended: Version::new(3, 4, 22),
        oldest_peer: Version::new(3, 4, 0),
        skip_peer_address_option: "experimental-peer-skip-client-san-verification",
        restore_tool: "etcdctl",
        writes_v2_entries: true,
        reads_v2_entries: true,
    },
    Series {
        oldest: Version::new(3, 5, 3),
        recommended: Version::new(3, 5, 6),
        oldest_peer: Version::new(3, 4, 0),
        skip_peer_address_option: "experimental-peer-skip-client-san-verification",
        restore_tool: "etcdutl",
        writes_v2_entries: true,
        reads_v2_entries: true,
    },
    Series {
        oldest: Version::new(3, 6, 0),
        recommended: Version::new(3, 6, 0),
        // 3.6 reads the member list from the database, where earlier releases leave it outdated.
        oldest_peer: Version::new(3, 5, 26),
        skip_peer_address_option: "peer-skip-client-san-verification",
        restore_tool: "etcdutl",
        writes_v2_entries: false,
        reads_v2_entries: true,
    },
    Series {
        oldest: Version::new(3, 7, 0),
        recommended: Version::new(3, 7, 0),
        // A requirement of etcd's upgrade guide.
        oldest_peer: Version::new(3, 6, 11),
        skip_peer_address_option: "peer-skip-client-san-verification",
        restore_tool: "etcdutl",
        writes_v2_entries: false,
        reads_v2_entries: false,
    },
];

/// A release of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    series: (u32, u32),
    patch: u32,
}

impl Version {
    /// The release with these numbers.
    pub const fn new(major: u32, minor: u32, patch: u32) -> Version {
        Version { series: (major, minor), patch }
    }

    /// Reads a text such as `3.5.16` or `3.7.0-rc.1`.
    pub fn parse(text: &str) -> Option<Version> {
        let mut numbers = text.split(['.', '-', '+']).map(|part| part.parse().ok());
        Some(Version::new(numbers.next()??, numbers.next()??, numbers.next()??))
    }

    /// The release's row of [`SERIES`], or a message for the operator.
    pub fn series(self) -> Result<&'static Series, String> {
        SERIES.iter().find(|series| series.oldest.series == self.series).ok_or_else(|| {
            let [first, last] = [0, SERIES.len() - 1].map(|index| SERIES[index].oldest.series_name());
            format!("this release of Primacy cannot run etcd {self}; install one of etcd {first} to {last}")
        })
    }

    /// A warning for the operator, if this release is older than the [recommended](Series::recommended) one.
    pub fn warning(self) -> Option<String> {
        let recommended = SERIES.iter().map(|it| it.recommended).find(|it| self.series <= it.series)?;
        (self < recommended).then(|| {
            format!("etcd {self} can lose or corrupt data in a crash; install {}", recommended.or_later())
        })
    }

    fn series_name(self) -> String {
        format!("{}.{}", self.series.0, self.series.1)
    }

    fn or_later(self) -> String {
        match self.patch {
            0 => self.series_name(),
            _ => format!("{self} or a later {}", self.series_name()),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.series_name(), self.patch)
    }
}

/// A member's name, and the version with which it was last seen running, if any.
pub type Peer<'a> = (&'a str, Option<Version>);

/// Decides whether `program` may start beside `others`, on data that was last run by `own`. The error names the way to proceed.
pub fn check(program: Version, own: Option<Version>, others: &[Peer<'_>]) -> Result<(), String> {
    let series = program.series()?;
    // Such a restart adds no risk, and the others may need the vote.
    if own.is_some_and(|own| own.series == program.series && own <= program) {
        return Ok(());
    }
    if program < series.oldest {
        return Err(format!(
            "etcd {program} can lose committed writes; install {}",
            series.oldest.or_later()
        ));
    }
    let peers = || others.iter().filter_map(|(name, version)| Some(((*version)?, *name)));
    let all = || peers().chain(own.map(|own| (own, "this host")));
    let (Some((oldest, name)), Some((newest, _))) = (all().min(), all().max()) else { return Ok(()) };
    if oldest < series.oldest_peer {
        let steps =
            SERIES.iter().map(|it| it.oldest_peer).filter(|it| oldest < *it && *it <= series.oldest_peer);
        let path: String = steps.map(|step| format!("{}, then to ", step.or_later())).collect();
        return Err(format!(
            "etcd {program} would damage the cluster, because {name} last ran etcd {oldest}; install etcd {} on this \
             host. To upgrade, bring all hosts to {path}{}",
            oldest.series_name(),
            program.series_name()
        ));
    }
    let unknown = others.iter().find(|(_, version)| version.is_none());
    if program.series < oldest.series && (unknown.is_none() || own.is_none()) {
        return Err(format!(
            "etcd {program} is older than the cluster, in which {name} last ran etcd {oldest}; install etcd {} on this host",
            oldest.series_name()
        ));
    }
    if let Some((version, name)) = peers().max()
        && let Some(needed) = version.series().ok().map(|it| it.oldest_peer).filter(|it| program < *it)
    {
        return Err(format!(
            "etcd {program} is too old for {name}, which last ran etcd {version}; install {} on this host",
            needed.or_later()
        ));
    }
    match unknown {
        Some((name, _)) if newest.series < program.series && series.oldest_peer > SERIES[0].oldest => {
            Err(format!(
                "etcd {program} needs {} on all members, and the version of {name} is not known; keep etcd {} on this host \
             until `primacy etcd status` has shown all members running",
                series.oldest_peer.or_later(),
                newest.series_name()
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn warns_of_releases_before_the_recommended_ones() {
        let warning = |text| Version::parse(text).unwrap().warning();
        for (text, remedy) in [("3.3.27", "3.4.22"), ("3.4.21", "3.4.22"), ("3.5.5", "3.5.6")] {
            assert!(warning(text).is_some_and(|it| it.contains(remedy)), "{text}");
        }
        for text in ["3.4.22", "3.5.6", "3.6.0", "3.99.0"] {
            assert_eq!(warning(text), None);
        }
    }

    #[test]
    fn permits_only_the_steps_that_etcd_supports() {
        for (program, own, others, expected) in [
            ("3.3.27", "", "", "one of etcd 3.4 to 3.7"),
            ("3.10.0-rc.1", "", "", "one of etcd 3.4 to 3.7"),
            ("3.5.2", "", "", "install 3.5.3 or a later 3.5"),
            ("3.5.2", "3.5.2", "3.5.2", ""),
            ("3.5.16", "3.4.23", "3.4.23 ?", ""),
            ("3.6.14", "", "3.5.30 3.4.23", "all hosts to 3.5.26 or a later 3.5, then to 3.6"),
            ("3.7.1", "3.4.23", "", "a later 3.5, then to 3.6.11 or a later 3.6, then to 3.7"),
            ("3.6.14", "3.5.16", "3.5.30", "this host last ran etcd 3.5.16"),
            ("3.6.14", "3.5.26", "3.5.30 3.6.14", ""),
            ("3.6.14", "3.5.30", "3.5.30 ?", "is not known"),
            ("3.6.14", "", "? ?", ""),
            ("3.7.1", "3.6.14", "3.6.10", "3.6.11"),
            ("3.4.23", "", "3.5.16 ?", "older than the cluster"),
            ("3.4.23", "3.5.16", "3.5.16", "older than the cluster"),
            ("3.4.23", "3.5.16", "3.5.16 3.4.23", ""),
            ("3.5.16", "3.5.30", "3.6.14", "install 3.5.26"),
        ] {
            let others: Vec<_> = others.split_whitespace().map(|text| ("db", Version::parse(text))).collect();
            let said = check(Version::parse(program).unwrap(), Version::parse(own), &others)
                .err()
                .unwrap_or_default();
            assert!(
                said.contains(expected) && said.is_empty() == expected.is_empty(),
                "{program} {own} {others:?}: {said}"
            );
        }
    }
}
