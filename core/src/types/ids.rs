//! Identifiers and WAL positions.

use alloc::sync::Arc;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
        pub struct $name(pub $int);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number! {
    /// The number of a leadership term, which is also the PostgreSQL timeline that its leader writes. 0 means
    /// none yet.
    Epoch(u32)
}
number! {
    /// The store revision at which a key was last written (`mod_revision` in etcd). 0 means that the key is
    /// absent.
    Revision(u64)
}
number! {
    /// A random value that distinguishes two epochs with the same number, for example after the store was
    /// restored from a backup, and two promotions at the same WAL position.
    Nonce(u64)
}
number! {
    /// A random identifier of one run of an agent process. It distinguishes two agents that use the same
    /// member name.
    Incarnation(u64)
}
number! {
    /// Identifies the environment of an agent. Agents with equal values can see each other's processes. The
    /// value changes with a reboot, another container or another run directory.
    MachineId(u64)
}
number! {
    /// Identifies one data directory. Each clone gets a new value, so that a re-cloned member is not assumed
    /// to hold the commits that it acknowledged before.
    DataDirId(u64)
}
number! {
    /// PostgreSQL's system identifier.
    SystemId(u64)
}
number! {
    /// Matches an effect with its result. Unique within one run of an agent.
    OpId(u32)
}
number! {
    /// Matches an operator's command with its reply.
    RequestId(u64)
}

impl Epoch {
    /// The epoch after this one.
    ///
    /// # Panics
    /// If PostgreSQL's timeline numbers are exhausted.
    pub fn next(self) -> Epoch {
        Epoch(self.0.checked_add(1).expect("timeline numbers are exhausted"))
    }
}

/// Deserializes a map with epochs as keys. JSON writes such keys as strings, and serde does not convert them back
/// to numbers inside a flattened struct.
#[cfg(feature = "serde")]
pub(crate) fn epoch_map<'de, D, V, M>(deserializer: D) -> Result<M, D::Error>
where
    D: serde::Deserializer<'de>,
    V: serde::Deserialize<'de>,
    M: From<alloc::collections::BTreeMap<Epoch, V>>,
{
    use alloc::collections::BTreeMap;
    use serde::Deserialize as _;
    use serde::de::Error as _;

    #[derive(PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
    #[serde(untagged)]
    enum Key {
        Number(u32),
        Text(alloc::string::String),
    }
    let entries = BTreeMap::<Key, V>::deserialize(deserializer)?.into_iter().map(|(key, value)| match key {
        Key::Number(number) => Ok((Epoch(number), value)),
        Key::Text(text) => Ok((Epoch(text.parse().map_err(D::Error::custom)?), value)),
    });
    entries.collect::<Result<BTreeMap<_, _>, _>>().map(M::from)
}

/// A byte offset in the WAL.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xffff_ffff)
    }
}

impl fmt::Debug for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The end of a server's WAL: its timeline and the end of the last complete, durable record.
///
/// Positions are ordered by timeline first. Each timeline belongs to one epoch, so a higher timeline is the
/// later history even if its LSN is lower.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Position {
    /// The timeline, which is the epoch that wrote it.
    pub epoch: Epoch,
    /// The end of the last complete record.
    pub lsn: Lsn,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on timeline {}", self.lsn, self.epoch)
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{} {}", self.epoch, self.lsn)
    }
}

/// A member's name, unique in its cluster.
#[derive(Clone, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Name(Arc<str>);

/// Compares pointers first, because most names are clones of the same allocation. Names are too short for `memcmp` to pay.
impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Name) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.bytes().eq(other.0.bytes())
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Name) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Name) -> Ordering {
        if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.bytes().cmp(other.0.bytes()) }
    }
}

impl Name {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Name {
        Name(text.into())
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
