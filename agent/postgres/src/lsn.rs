//! WAL positions, and the names of segment files.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A position in the WAL: a timeline and an LSN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The timeline ID.
    pub timeline: u32,
    /// The LSN. In JSON it is text, such as `0/5000060`.
    #[serde(with = "lsn_as_text")]
    pub lsn: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on timeline {}", format_lsn(self.lsn), self.timeline)
    }
}

/// Parses an LSN such as `0/30000A0`.
pub fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from(u32::from_str_radix(high, 16).ok()?) << 32 | u64::from(u32::from_str_radix(low, 16).ok()?))
}

/// Parses lines of the form `NAME=LSN`.
pub(crate) fn parse_named_lsns(text: &str) -> BTreeMap<String, u64> {
    let pairs = text.lines().filter_map(|line| line.rsplit_once('='));
    pairs.filter_map(|(name, lsn)| Some((name.to_owned(), parse_lsn(lsn)?))).collect()
}

/// Formats an LSN as `0/30000A0`.
pub fn format_lsn(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
}

/// Serializes an LSN as text, because JSON numbers cannot hold 64 bits exactly.
pub(crate) mod lsn_as_text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
    pub(crate) fn serialize<S: Serializer>(lsn: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&super::format_lsn(*lsn))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        super::parse_lsn(&text).ok_or_else(|| D::Error::custom(format!("invalid LSN \"{text}\"")))
    }
}

/// The name of the segment file that contains `lsn`. `segment` is the segment size in bytes.
pub fn segment_name(timeline: u32, lsn: u64, segment: u64) -> String {
    format!("{timeline:08X}{}", segment_suffix(lsn, segment))
}

/// The first LSN of the segment with this file name; `None` if it is not a segment name.
pub fn segment_start_lsn(name: &str, segment: u64) -> Option<u64> {
    let (_, rest) = name.split_at_checked(8).filter(|_| name.len() == 24)?;
    let (high, low) = rest.split_at_checked(8)?;
    let number = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
    (number(high)? << 32).checked_add(number(low)?.checked_mul(segment)?)
}

pub(crate) fn segment_suffix(lsn: u64, segment: u64) -> String {
    let number = lsn / segment;
    let each = 0x1_0000_0000 / segment;
    format!("{:08X}{:08X}", number / each, number % each)
}

#[cfg(test)]
mod tests {
    use super::parse_lsn;

    #[test]
    fn parses_lsn_as_two_hexadecimal_numbers() {
        assert_eq!(parse_lsn("1/A0"), Some(0x1_0000_00a0));
        assert_eq!(parse_lsn("1A0"), None);
        assert_eq!(parse_lsn("x/1"), None);
    }
}
