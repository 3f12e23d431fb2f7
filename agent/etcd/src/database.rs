//! Reads the current keys from etcd's database file, without etcd.
//!
//! The file is a bbolt B+tree in the host's byte order. Its bucket `key` maps each revision to the entry that was written then.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use crate::KeyValue;
use crate::proto::mvccpb;

const MAGIC: usize = 0xED0C_DAED;
const FORMAT_VERSION: usize = 2;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;

/// The size of the header of a page, of an element and of a bucket.
const HEADER_BYTES: usize = 16;

/// The size of a revision. That of a deletion is followed by `t`.
const REVISION_BYTES: usize = 17;

/// The keys in the contents of a database file, sorted; `None` if its structure is damaged or unknown.
pub fn read_database(file: &[u8]) -> Option<Vec<KeyValue>> {
    let tree = Tree { file, page_bytes: u32_at(file, HEADER_BYTES + 8)? };
    let (_, root) = [0, 1].into_iter().filter_map(|id| commit(tree.page(id)?)).max()?;
    let (_, bucket) = tree.entries(tree.page(root)?)?.into_iter().find(|(name, _)| *name == b"key")?;
    let root = match u64_at(bucket, 0)? {
        // The only page of a small bucket follows its header.
        0 => bucket.get(HEADER_BYTES..)?,
        id => tree.page(id)?,
    };
    let history = tree.entries(root).filter(|history| history.is_sorted_by_key(|(revision, _)| revision))?;
    let mut keys = BTreeMap::new();
    // A restore that raises the revision leaves an empty entry.
    for (revision, value) in history.into_iter().filter(|(_, value)| !value.is_empty()) {
        let entry = KeyValue::read(mvccpb::KeyValue::decode(value).ok()?);
        match revision.get(REVISION_BYTES..)? {
            b"" => keys.insert(entry.key.clone(), entry),
            b"t" => keys.remove(&entry.key),
            _ => return None,
        };
    }
    Some(keys.into_values().collect())
}

/// The transaction number and the root page in a meta page, if its FNV-1a checksum is right.
fn commit(page: &[u8]) -> Option<(u64, u64)> {
    let meta = page.get(HEADER_BYTES..)?;
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let checksum = meta.get(..56)?.iter().fold(0xcbf2_9ce4_8422_2325, add);
    let is_valid =
        (u32_at(meta, 0)?, u32_at(meta, 4)?, u64_at(meta, 56)?) == (MAGIC, FORMAT_VERSION, checksum);
    is_valid.then_some((u64_at(meta, 48)?, u64_at(meta, 16)?))
}

struct Tree<'a> {
    file: &'a [u8],
    page_bytes: usize,
}

impl<'a> Tree<'a> {
    /// A page with its overflow pages.
    fn page(&self, id: u64) -> Option<&'a [u8]> {
        let rest = self.file.get(usize::try_from(id).ok()?.checked_mul(self.page_bytes)?..)?;
        let length = u32_at(rest, 12)?.checked_add(1)?.checked_mul(self.page_bytes)?;
        rest.get(..length).filter(|page| u64_at(page, 0) == Some(id))
    }

    /// The keys and values below the page `root`, in order.
    fn entries(&self, root: &'a [u8]) -> Option<Vec<(&'a [u8], &'a [u8])>> {
        let mut entries = Vec::new();
        let mut pending = vec![root];
        let mut visited = BTreeSet::new();
        while let Some(page) = pending.pop() {
            let [kind, count] = [bytes_at(page, 8)?, bytes_at(page, 10)?].map(u16::from_ne_bytes);
            let elements = (1..=usize::from(count)).map(|index| page.get(index * HEADER_BYTES..));
            match kind {
                BRANCH_PAGE => {
                    for element in elements.rev() {
                        let child = u64_at(element?, 8).filter(|id| visited.insert(*id))?;
                        pending.push(self.page(child)?);
                    }
                }
                LEAF_PAGE => {
                    for element in elements {
                        let [offset, key_bytes, value_bytes] = [4, 8, 12].map(|at| u32_at(element?, at));
                        let (key, rest) = element?.get(offset?..)?.split_at_checked(key_bytes?)?;
                        entries.push((key, rest.get(..value_bytes?)?));
                    }
                }
                _ => return None,
            }
        }
        Some(entries)
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    u32::from_ne_bytes(bytes_at(bytes, at)?).try_into().ok()
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes_at(bytes, at).map(u64::from_ne_bytes)
}
