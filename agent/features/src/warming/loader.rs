//! Reads listed pages into the page cache. This blocks on the storage.

use super::pages::{PageList, Segment};
use super::policy::Budget;
use anyhow::Context as _;
use primacy_os::page_cache::Residency;
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The part of a file that one step covers, in bytes. This bounds the reads that a flush of WAL can queue behind.
const STEP: u64 = 4 << 20;

/// The size of one request, in bytes. The kernel shortens a hint that exceeds the device's readahead, whose default this is.
const REQUEST: u64 = 128 << 10;

/// The bytes that one step has found or put in the cache, and the part of them that it has read.
#[derive(Clone, Copy, Default)]
pub(super) struct Loaded {
    pub cached: u64,
    pub read: u64,
}

/// Each item is one step. No file stays open between steps, and files that this member lacks are skipped: their relations are
/// unlogged, dropped or not yet replayed.
pub(super) fn steps(
    list: &PageList,
    data_dir: &Path,
    mut budget: Budget,
) -> impl Iterator<Item = anyhow::Result<Loaded>> {
    let mut ranges = list.ranges().peekable();
    std::iter::from_fn(move || {
        let (segment, first) = ranges.next().filter(|(_, range)| range.end - range.start <= budget.cached)?;
        let mut span = first.clone();
        let mut wanted = vec![first];
        while let Some((_, range)) = ranges
            .next_if(|(next, range)| *next == segment && (span.end..span.start + STEP).contains(&range.start))
        {
            span.end = range.end;
            wanted.push(range);
        }
        let Some(path) = locate(data_dir, &segment) else { return Some(Ok(Loaded::default())) };
        Some(match load(&path, span, wanted, &mut budget) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Loaded::default()),
            result => result.with_context(|| format!("could not read {}", path.display())),
        })
    })
}

fn locate(data_dir: &Path, segment: &Segment) -> Option<PathBuf> {
    let versioned = |link: PathBuf| {
        let prefix = format!("PG_{}_", fs::read_to_string(data_dir.join("PG_VERSION")).ok()?.trim());
        let mut names = fs::read_dir(data_dir.join(&link)).ok()?.flatten().map(|entry| entry.file_name());
        names.find(|name| name.to_string_lossy().starts_with(&prefix)).map(|name| link.join(name))
    };
    Some(data_dir.join(segment.path(versioned)?))
}

fn load(path: &Path, span: Range<u64>, wanted: Vec<Range<u64>>, budget: &mut Budget) -> io::Result<Loaded> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let residency = Residency::of(&file, span)?;
    let mut loaded = Loaded::default();
    let mut missing = Vec::<Range<u64>>::new();
    for range in wanted.into_iter().filter(|it| it.start < length).map(|it| it.start..it.end.min(length)) {
        let size = range.end - range.start;
        let read = if residency.has(&range) { 0 } else { size };
        if size > budget.cached || read > budget.read {
            continue;
        }
        *budget = Budget { cached: budget.cached - size, read: budget.read - read };
        loaded = Loaded { cached: loaded.cached + size, read: loaded.read + read };
        match missing.last_mut() {
            _ if read == 0 => {}
            Some(last) if last.end == range.start => last.end = range.end,
            _ => missing.push(range),
        }
    }
    let requests = missing.iter().flat_map(|range| {
        range.clone().step_by(REQUEST as usize).map(|start| (start, REQUEST.min(range.end - start)))
    });
    // The hints start all reads at once, and no readahead adds to them. A file system may ignore hints, so the data is also read.
    fadvise(&file, 0, None, Advice::Random)?;
    for (start, size) in requests.clone() {
        fadvise(&file, start, NonZeroU64::new(size), Advice::WillNeed)?;
    }
    let mut buffer = vec![0; REQUEST.min(loaded.read) as usize];
    for (start, size) in requests {
        // A short read means that replay has truncated the file.
        let _count = file.read_at(&mut buffer[..size as usize], start)?;
    }
    Ok(loaded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_only_missing_pages_within_the_budget() {
        const BIT: u64 = 64 << 10;
        // The temporary directory may be in memory, where holes are never cached.
        let program = std::env::current_exe().expect("a path");
        let data = tempfile::tempdir_in(program.parent().expect("a directory")).expect("a directory");
        fs::create_dir(data.path().join("global")).expect("a directory");
        File::create(data.path().join("global/7")).and_then(|file| file.set_len(12 * BIT)).expect("a file");
        // One file is missing, and the other has only eight of its listed parts.
        let list =
            PageList::parse(format!("pages-1 {BIT} 1073741824\n1664 0 6 0 0:f\n1664 0 7 0 0:ff0f 9:1"))
                .expect("a list");
        let round = |cached, read| {
            let all = steps(&list, data.path(), Budget { cached: cached * BIT, read: read * BIT });
            all.map(|step| step.expect("readable"))
                .fold((0, 0), |sum, it| (sum.0 + it.cached / BIT, sum.1 + it.read / BIT))
        };
        assert_eq!(
            [round(99, 0), round(99, 2), round(5, 99), round(99, 99), round(99, 99)],
            [(0, 0), (2, 2), (5, 3), (8, 3), (8, 0)]
        );
    }
}
