//! Reads the list of [`primacy_postgres::Postgres::list_hot_pages`]. It has only numbers, so it can name nothing but relation files.

use std::ops::Range;
use std::path::PathBuf;

const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;

/// A list of pages. It stays in its compact text form.
pub(crate) struct PageList {
    text: String,
    bytes_per_bit: u64,
    bytes_per_segment: u64,
}

/// One file of a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    tablespace: u32,
    database: u32,
    filenode: u32,
    fork: &'static str,
    number: u64,
}

impl Segment {
    /// The path within the data directory. `versioned` returns this server's subdirectory of a tablespace.
    pub(crate) fn path(&self, versioned: impl FnOnce(PathBuf) -> Option<PathBuf>) -> Option<PathBuf> {
        let Segment { tablespace, database, filenode, fork, number } = *self;
        let directory = match tablespace {
            GLOBAL_TABLESPACE => "global".into(),
            DEFAULT_TABLESPACE => format!("base/{database}").into(),
            _ => versioned(format!("pg_tblspc/{tablespace}").into())?.join(database.to_string()),
        };
        let suffix = if number == 0 { String::new() } else { format!(".{number}") };
        Some(directory.join(format!("{filenode}{fork}{suffix}")))
    }
}

impl PageList {
    /// `None` for an unknown format.
    pub(crate) fn parse(text: String) -> Option<PageList> {
        let (bit, segment) = text.lines().next()?.strip_prefix("pages-1 ")?.split_once(' ')?;
        let bytes_per_bit = bit.parse().ok().filter(|size| (1 << 10..=16 << 20).contains(size))?;
        let bytes_per_segment = segment.parse().ok().filter(|size| *size >= bytes_per_bit)?;
        Some(PageList { text, bytes_per_bit, bytes_per_segment })
    }

    /// The size of all listed pages, in bytes.
    pub(crate) fn size(&self) -> u64 {
        let words = self.text.split_ascii_whitespace();
        words.filter_map(bitmap).map(|(_, bits)| u64::from(bits.count_ones()) * self.bytes_per_bit).sum()
    }

    /// The bytes for which each bit stands, the most used first. Malformed entries are left out.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Segment, Range<u64>)> {
        self.text.lines().skip(1).filter_map(|line| self.ranges_in(line)).flatten()
    }

    fn ranges_in(&self, line: &str) -> Option<impl Iterator<Item = (Segment, Range<u64>)>> {
        let mut words = line.split(' ');
        let mut next = || words.next()?.parse::<u32>().ok();
        let tablespace = next()?;
        let database = next()?;
        let filenode = next()?;
        let fork = *["", "_fsm", "_vm"].get(next()? as usize)?;
        let set = |(number, bits): (u32, u64)| {
            (0..64).filter(move |bit| (bits >> bit) & 1 == 1).map(move |bit| u64::from(number) * 64 + bit)
        };
        Some(words.filter_map(bitmap).flat_map(set).map(move |bit| {
            let offset = bit * self.bytes_per_bit;
            let number = offset / self.bytes_per_segment;
            let start = offset % self.bytes_per_segment;
            (Segment { tablespace, database, filenode, fork, number }, start..start + self.bytes_per_bit)
        }))
    }
}

fn bitmap(word: &str) -> Option<(u32, u64)> {
    let (number, bits) = word.split_once(':')?;
    Some((number.parse().ok()?, u64::from_str_radix(bits, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_map_to_segments_forks_and_tablespaces() {
        let text = "pages-1 8192 1073741824\n1663 5 7 0 2047:8000000000000000 2048:2\n1664 0 8 1 0:1 x\n\
                    1663 .. 7 0 0:1\n1663 5 7 3 0:1\n99 5 9 2 0:1";
        let list = PageList::parse(text.to_owned()).expect("a list");
        let found = list.ranges().map(|(segment, range)| {
            format!("{} {range:?}", segment.path(|link| Some(link.join("PG"))).expect("a path").display())
        });
        assert_eq!(
            Vec::from_iter(found),
            [
                "base/5/7 1073733632..1073741824",
                "base/5/7.1 8192..16384",
                "global/8_fsm 0..8192",
                "pg_tblspc/99/PG/5/9_vm 0..8192"
            ]
        );
        for text in ["", "{}", "pages-2 8192 8192", "pages-1 0 8192", "pages-1 8192 0"] {
            assert!(PageList::parse(text.to_owned()).is_none(), "{text}");
        }
    }
}
