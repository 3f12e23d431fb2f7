//! Verifies a new data directory before the switch.
//!
//! The primary checks that `pg_upgrade` has transferred every surveyed relation, and publishes the sizes of
//! its files. Each member then compares its new directory with its old one, and with those sizes.

use super::bundle::{Expected, Manifest};
use super::survey::Survey;
use crate::datadir::tree::Tree;
use crate::error::Error;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const PAGE_BYTES: u64 = 8192;

/// The most pages that are read at the end of a relation. PostgreSQL adds at most 512 empty pages at once.
const UNLOGGED_PAGES_MAX: u64 = 1024;

/// The size of each file of the databases in `dir`, by its relative path.
fn sizes(dir: &Path) -> Result<BTreeMap<String, u64>, Error> {
    let mut sizes = BTreeMap::new();
    for path in Tree::read(dir, &["base", "pg_tblspc"])?.files {
        match dir.join(&path).metadata() {
            Ok(found) => drop(sizes.insert(path, found.len())),
            // A running standby removes and renames some files that belong to no relation.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::io(format!("access {}", dir.join(&path).display()))(error)),
        }
    }
    Ok(sizes)
}

/// Measures the stopped primary's directory `old`, whose WAL has this `end`.
///
/// # Errors
/// If `manifest` lacks a relation that has data.
pub(super) fn measure(old: &Path, end: u64, survey: &Survey, manifest: &Manifest) -> Result<Expected, Error> {
    let found = sizes(old)?;
    // The file of a relation that was dropped after the survey is gone or empty.
    let has_data = |path: &String| found.get(path).is_some_and(|size| *size > 0);
    if let Some(path) =
        survey.required.iter().find(|path| has_data(path) && manifest.link_for(path).is_none())
    {
        return Err(Error::Unfit(format!(
            "the new data directory would lack the table or index in {}. Unless that was being dropped, the \
             file system does not support hard links properly; move the data to one that does",
            old.join(path).display()
        )));
    }
    let mut sizes = BTreeMap::new();
    for relation in manifest.links.keys() {
        let mut segments = main_fork(relation, &found);
        trim_unlogged(old, &mut segments)
            .map_err(Error::io(format!("read {}", old.join(relation).display())))?;
        sizes.extend(segments.into_iter().map(|segment| (segment.path, segment.size)));
    }
    Ok(Expected { end, sizes })
}

/// A file of a relation's main fork.
struct Segment {
    path: String,
    size: u64,
}

/// The segments of `relation` that are not empty, in order.
fn main_fork(relation: &str, found: &BTreeMap<String, u64>) -> Vec<Segment> {
    let mut segments = Vec::new();
    let mut path = relation.to_owned();
    while let Some(&size) = found.get(&path).filter(|size| **size > 0) {
        segments.push(Segment { path, size });
        path = format!("{relation}.{}", segments.len());
    }
    segments
}

/// Removes the pages at the end that no WAL record has changed. The header of a page begins with the LSN of
/// the last such record.
fn trim_unlogged(dir: &Path, segments: &mut Vec<Segment>) -> io::Result<()> {
    for _ in 0..UNLOGGED_PAGES_MAX {
        let Some(last) = segments.last_mut() else { return Ok(()) };
        let start = last.size.saturating_sub(1) / PAGE_BYTES * PAGE_BYTES;
        let mut lsn = [0; 8];
        // A crash during an extension can leave a part of a page.
        if last.size - start == PAGE_BYTES {
            File::open(dir.join(&last.path))?.read_exact_at(&mut lsn, start)?;
        }
        if lsn != [0; 8] {
            return Ok(());
        }
        last.size = start;
        if start == 0 {
            segments.pop();
        }
    }
    // The relation was filled without WAL, so the pages that a standby must have are unknown.
    segments.clear();
    Ok(())
}

/// The first difference between the directory `new` and what `manifest` and the member's directory `old`
/// require.
pub(super) fn difference(old: &Path, new: &Path, manifest: &Manifest) -> Result<Option<String>, Error> {
    let before = sizes(old)?;
    let after = sizes(new)?;
    let shown = |path: &str| old.join(path).display().to_string();
    let expected = manifest.expected.iter().flat_map(|expected| &expected.sizes);
    let first_files = manifest.links.keys().map(|relation| (relation, &0));
    for (path, least) in first_files.chain(expected) {
        match before.get(path) {
            None => return Ok(Some(format!("{} is missing, although the primary has it", shown(path)))),
            Some(size) if size < least => {
                return Ok(Some(format!("{} has {size} bytes, but the primary's has {least}", shown(path))));
            }
            Some(_) => {}
        }
    }
    for (path, size) in &before {
        let Some(target) = manifest.link_for(path) else { continue };
        if after.get(&target) != Some(size) {
            return Ok(Some(format!("the link to {} is missing or has another size", shown(path))));
        }
    }
    for included in &manifest.files {
        let path = new.join(&included.path);
        let size = after.get(&included.path).copied().or_else(|| Some(path.metadata().ok()?.len()));
        if size != Some(included.size) {
            return Ok(Some(format!("{} is missing or incomplete", path.display())));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::accepted::Origin;
    use std::fs;
    use std::path::PathBuf;

    const TABLE: &str = "base/5/16400";

    /// A data directory with files of these pages, each given by the byte that fills it.
    fn directory(root: &Path, name: &str, files: &[(&str, &[u8])]) -> PathBuf {
        let dir = root.join(name);
        fs::create_dir_all(dir.join("base/5")).unwrap();
        fs::create_dir_all(dir.join("pg_tblspc")).unwrap();
        for (suffix, pages) in files {
            let contents: Vec<u8> = pages.iter().flat_map(|byte| [*byte; PAGE_BYTES as usize]).collect();
            fs::write(dir.join(format!("{TABLE}{suffix}")), contents).unwrap();
        }
        dir
    }

    fn manifest(links: &[&str]) -> Manifest {
        Manifest {
            origin: Origin { system: 1, timeline: 1, checkpoint: 1 },
            directories: Vec::new(),
            files: Vec::new(),
            links: links.iter().map(|path| ((*path).to_owned(), (*path).to_owned())).collect(),
            unlogged: BTreeMap::new(),
            expected: None,
        }
    }

    fn root(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("primacy-verify-{name}-{}", std::process::id()))
    }

    #[test]
    fn a_surveyed_relation_with_data_must_be_linked() {
        let root = root("links");
        let mut survey = Survey::default();
        survey.required.insert(TABLE.to_owned());
        let primary = directory(&root, "primary", &[("", &[1])]);
        let error = measure(&primary, 1, &survey, &manifest(&[])).unwrap_err();
        assert!(error.to_string().contains(TABLE), "{error}");
        assert!(measure(&primary, 1, &survey, &manifest(&[TABLE])).is_ok());
        let dropped = directory(&root, "dropped", &[("", &[])]);
        assert!(measure(&dropped, 1, &survey, &manifest(&[])).is_ok());
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_member_needs_all_logged_pages_and_all_its_forks() {
        let root = root("sizes");
        let primary =
            directory(&root, "primary", &[("", &[1, 1]), (".1", &[1, 0]), (".2", &[0]), ("_vm", &[1])]);
        let mut manifest = manifest(&[TABLE]);
        manifest.expected = Some(measure(&primary, 1, &Survey::default(), &manifest).unwrap());
        let found = |old: &Path, new: &Path| difference(old, new, &manifest).unwrap().unwrap_or_default();

        let standby = directory(&root, "standby", &[("", &[1, 1]), (".1", &[1])]);
        assert_eq!(found(&standby, &standby), "");
        let truncated = directory(&root, "truncated", &[("", &[1]), (".1", &[1])]);
        assert!(found(&truncated, &truncated).contains("has 8192 bytes, but the primary's has 16384"));
        let incomplete = directory(&root, "incomplete", &[("", &[1, 1])]);
        assert!(found(&incomplete, &incomplete).contains("16400.1 is missing"));
        let without_fork = directory(&root, "new", &[("", &[1, 1]), (".1", &[1, 0]), (".2", &[0])]);
        assert!(found(&primary, &without_fork).contains("16400_vm is missing or has another size"));
        fs::remove_dir_all(root).unwrap();
    }
}
