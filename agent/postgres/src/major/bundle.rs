//! The bundle: a line of JSON with the [`Manifest`], followed by the contents of its files.

use crate::datadir::accepted::Origin;
use crate::datadir::host_files::DIRECTORIES;
use crate::datadir::tree::{Tree, split_relation};
use crate::error::Error;
use crate::util::dirs::entry_names;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

/// Describes the new data directory. All paths are relative to a data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(super) origin: Origin,
    /// Parents come first.
    pub(super) directories: Vec<String>,
    pub(super) files: Vec<Included>,
    /// The new path of each old relation. A member links all forks and segments that it has.
    pub(super) links: BTreeMap<String, String>,
    /// The same for the unlogged relations, which only the primary has. Their initialization forks are among
    /// the `files`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) unlogged: BTreeMap<String, String>,
    /// Release 0.3.0 does not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expected: Option<Expected>,
}

/// What the primary's old data directory has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Expected {
    /// The end of its WAL.
    pub end: u64,
    /// The least size of each segment of the linked relations. A standby can lack the empty pages at the end
    /// of a relation, and its other forks may differ.
    pub sizes: BTreeMap<String, u64>,
}

/// A file in the bundle.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Included {
    pub path: String,
    pub size: u64,
    /// The bytes in the bundle. The others are zeros.
    pub stored: u64,
}

impl Manifest {
    /// Parses the first line of a bundle, for a member that has the `tablespaces` with these OIDs.
    pub(crate) fn parse(line: &[u8], tablespaces: &BTreeSet<String>) -> Result<Manifest, Error> {
        let manifest: Manifest =
            format::decode(line).map_err(|why| Error::io("read the manifest of the upgrade")(why.into()))?;
        let outside = manifest.paths().find(|path| !is_inside(path, tablespaces)).cloned();
        match outside {
            Some(path) => Err(Error::Unfit(format!(
                "the manifest of the upgrade names {path:?}, which is outside the data directory and its \
                 tablespaces; check that restapi.connect_address of the primary leads to its agent"
            ))),
            None => Ok(manifest),
        }
    }

    /// The new path of the old data directory's file `path`, if that is linked.
    pub(super) fn link_for(&self, path: &str) -> Option<String> {
        let (relation, suffix) = split_relation(path);
        let unlogged = self.unlogged.get(relation).filter(|_| suffix != "_init");
        let target = self.links.get(relation).or(unlogged)?;
        Some(format!("{target}{suffix}"))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &String> {
        let links = self.links.iter().chain(&self.unlogged).flat_map(|(old, new)| [old, new]);
        self.directories.iter().chain(self.files.iter().map(|file| &file.path)).chain(links)
    }
}

fn is_inside(path: &str, tablespaces: &BTreeSet<String>) -> bool {
    let parts: Vec<_> = path.split('/').collect();
    let is_known = match parts[..] {
        ["PG_VERSION" | "pg_tblspc"] => true,
        ["pg_tblspc", oid, version, ..] => tablespaces.contains(oid) && version.starts_with("PG_"),
        [first, ..] => first != "pg_tblspc" && DIRECTORIES.split_whitespace().any(|name| name == first),
        [] => false,
    };
    is_known && !parts.iter().any(|part| ["", ".", ".."].contains(part))
}

/// Opens a bundle, and returns its manifest and the reader of its files.
pub(super) fn open(
    path: &Path,
    tablespaces: &BTreeSet<String>,
) -> Result<(Manifest, BufReader<File>), Error> {
    let failed = || Error::io(format!("read {}", path.display()));
    let mut reader = BufReader::new(File::open(path).map_err(failed())?);
    let mut line = Vec::new();
    reader.read_until(b'\n', &mut line).map_err(failed())?;
    Ok((Manifest::parse(&line, tablespaces)?, reader))
}

/// Writes the bundle for the directory `new`, which `manifest` describes. It appears complete or not at all.
pub(super) fn write(
    path: &Path,
    manifest: &Manifest,
    new: &Path,
    go_on: &dyn Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let partial = path.with_extension("partial");
    let failed = || Error::io(format!("write {}", path.display()));
    let mut writer = BufWriter::new(File::create(&partial).map_err(failed())?);
    writeln!(writer, "{}", serde_json::json!(format::versioned(manifest))).map_err(failed())?;
    for file in &manifest.files {
        go_on()?;
        File::open(new.join(&file.path))
            .and_then(|from| io::copy(&mut from.take(file.stored), &mut writer))
            .map_err(failed())?;
    }
    writer.flush().and_then(|()| fs::rename(&partial, path)).map_err(failed())
}

/// Describes the directory `new`, into which `pg_upgrade` has linked files of `old`.
pub(super) fn describe(origin: Origin, old: &Path, new: &Path) -> Result<Manifest, Error> {
    let present = entry_names(new)?;
    let mut names: Vec<&str> = DIRECTORIES.split_whitespace().chain(["PG_VERSION"]).collect();
    names.retain(|name| present.iter().any(|entry| entry == name));
    let Tree { directories, files } = Tree::read(new, &names)?;
    let linked = linked_relations(old, new, &files)?;
    let mut included = Vec::new();
    let mut unlogged = BTreeSet::new();
    for path in &files {
        let (relation, suffix) = split_relation(path);
        let is_init_fork = suffix == "_init";
        if is_init_fork {
            unlogged.insert(relation);
        }
        if is_init_fork || !linked.contains_key(relation) {
            let failed = Error::io(format!("read {}", new.join(path).display()));
            included.push(measure(new, path).map_err(failed)?);
        }
    }
    let all_links = linked.into_iter().map(|(new_path, old_path)| (old_path, new_path));
    let (unlogged, links) = all_links.partition(|(_, new_path)| unlogged.contains(new_path.as_str()));
    Ok(Manifest { origin, directories, files: included, links, unlogged, expected: None })
}

/// For each relation among the `files` of `new` that is a hard link to one in `old`, its path there.
fn linked_relations(old: &Path, new: &Path, files: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let is_first_file = |path: &str| split_relation(path).1.is_empty();
    let mut old_paths = HashMap::new();
    for path in Tree::read(old, &["base", "pg_tblspc"])?.files {
        if is_first_file(&path) {
            old_paths.insert(Inode::of(&old.join(&path))?, path);
        }
    }
    let mut linked = BTreeMap::new();
    for path in files {
        if is_first_file(path)
            && let Some(old_path) = old_paths.get(&Inode::of(&new.join(path))?)
        {
            linked.insert(path.clone(), old_path.clone());
        }
    }
    Ok(linked)
}

/// What the hard links of one file have in common.
#[derive(PartialEq, Eq, Hash)]
struct Inode {
    device: u64,
    number: u64,
}

impl Inode {
    fn of(path: &Path) -> Result<Inode, Error> {
        let found = path.metadata().map_err(Error::io(format!("access {}", path.display())))?;
        Ok(Inode { device: found.dev(), number: found.ino() })
    }
}

/// Finds the zeros at the end of a file, which make up nearly all of a new WAL segment.
fn measure(dir: &Path, path: &str) -> io::Result<Included> {
    let file = File::open(dir.join(path))?;
    let size = file.metadata()?.len();
    let mut stored = size;
    let mut page = [0; 8192];
    while stored >= 8192 {
        file.read_exact_at(&mut page, stored - 8192)?;
        if page != [0; 8192] {
            break;
        }
        stored -= 8192;
    }
    Ok(Included { path: path.to_owned(), size, stored })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reads_the_released_manifests() {
        assert_read_whole(include_str!("../../../fixtures/v1-0.3.0/data.upgrade/bundle"));
        assert_read_whole(include_str!("../../../fixtures/v1-0.4.0/data.upgrade/bundle"));
    }

    fn assert_read_whole(line: &str) {
        let manifest = Manifest::parse(line.as_bytes(), &["16396".to_owned()].into()).expect("a manifest");
        let expected: serde_json::Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(serde_json::json!(format::versioned(&manifest)), expected);
    }

    #[test]
    fn paths_outside_the_data_directory_and_its_tablespaces_are_refused() {
        let errors = |path: &str| {
            let file = json!([{"path": path, "size": 0, "stored": 0}]);
            let places = [
                ("directories", json!([path])),
                ("files", file),
                ("links", json!({path: "base/1/2"})),
                ("links", json!({"base/1/2": path})),
            ];
            let refused = places.into_iter().filter(|(field, value)| {
                let origin = json!({"system": 1, "timeline": 1, "checkpoint": 1});
                let mut manifest = json!({"origin": origin, "directories": [], "files": [], "links": {}});
                manifest[field] = value.clone();
                let parsed =
                    Manifest::parse(manifest.to_string().as_bytes(), &BTreeSet::from(["16400".to_owned()]));
                parsed.is_err_and(|error| error.to_string().contains("outside the data directory"))
            });
            refused.count()
        };
        for path in [
            "PG_VERSION",
            "base/5/16401",
            "pg_tblspc",
            "pg_tblspc/16400/PG_18_1/5/16402",
            "pg_wal/archive_status",
        ] {
            assert_eq!(errors(path), 0, "{path}");
        }
        let in_tablespaces = [
            "pg_tblspc/16400",
            "pg_tblspc/7/PG_18_1/5",
            "pg_tblspc/16400/other",
            "pg_tblspc/16400/PG_18_1/../../x",
        ];
        for path in ["", "/etc/passwd", "../data/base/5/1", "base/../../x", "base//1", "postgresql.auto.conf"]
            .iter()
            .chain(&in_tablespaces)
        {
            assert_eq!(errors(path), 4, "{path}");
        }
    }
}
