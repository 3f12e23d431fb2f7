//! Lists the files of the databases in a data directory.

use crate::datadir::external::is_version_dir;
use crate::error::Error;
use crate::util::dirs::entry_names;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The directories and files below some entries of a data directory, as paths relative to it. Parents come
/// first.
#[derive(Default)]
pub(crate) struct Tree {
    pub directories: Vec<String>,
    pub files: Vec<String>,
}

impl Tree {
    /// Lists the entries `names` of `data_dir`, except temporary files. Of a tablespace, only this version's
    /// directory is listed.
    pub(crate) fn read(data_dir: &Path, names: &[&str]) -> Result<Tree, Error> {
        let mut tree = Tree::default();
        for name in names {
            if *name != "pg_tblspc" {
                tree.add(data_dir, (*name).to_owned(), data_dir.join(name).is_dir())?;
                continue;
            }
            tree.directories.push((*name).to_owned());
            for dir in version_dirs(data_dir)? {
                tree.add(data_dir, dir.to_string_lossy().into_owned(), true)?;
            }
        }
        Ok(tree)
    }

    fn add(&mut self, data_dir: &Path, path: String, is_directory: bool) -> Result<(), Error> {
        if !is_directory {
            self.files.push(path);
            return Ok(());
        }
        self.directories.push(path.clone());
        let failed = || Error::io(format!("read {}", data_dir.join(&path).display()));
        let entries = match data_dir.join(&path).read_dir() {
            // A running server may have dropped the database meanwhile.
            Err(error) if error.kind() == ErrorKind::NotFound && path.contains('/') => return Ok(()),
            entries => entries.map_err(failed())?,
        };
        for entry in entries {
            let entry = entry.map_err(failed())?;
            let name = entry.file_name();
            let kind = entry.file_type().map_err(failed())?;
            // PostgreSQL's own names are ASCII.
            let Some(name) = name.to_str().filter(|name| !is_temporary(name)) else { continue };
            self.add(
                data_dir,
                format!("{path}/{name}"),
                kind.is_dir() || kind.is_symlink() && entry.path().is_dir(),
            )?;
        }
        Ok(())
    }
}

/// This version's directory in each tablespace, relative to `data_dir`. That includes in-place tablespaces.
pub(crate) fn version_dirs(data_dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let parent = Path::new("pg_tblspc");
    let mut dirs = Vec::new();
    if !data_dir.join(parent).exists() {
        return Ok(dirs);
    }
    for entry in entry_names(&data_dir.join(parent))? {
        let tablespace = parent.join(entry);
        let location = data_dir.join(&tablespace);
        if location.is_symlink() || location.is_dir() {
            let own = entry_names(&location)?.into_iter().filter(|name| is_version_dir(data_dir, name));
            dirs.extend(own.map(|name| tablespace.join(name)));
        }
    }
    Ok(dirs)
}

fn is_temporary(name: &str) -> bool {
    let is_temporary_table =
        name.strip_prefix('t').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    is_temporary_table
        || ["pgsql_tmp", "pg_internal.init", "lost+found"].iter().any(|prefix| name.starts_with(prefix))
}

/// Splits the path of a relation's file into that of its first segment, and the suffix for the fork and the
/// segment.
pub(crate) fn split_relation(path: &str) -> (&str, &str) {
    let name = path.rfind('/').map_or(0, |at| at + 1);
    path.split_at(path[name..].find(['_', '.']).map_or(path.len(), |at| name + at))
}

#[cfg(test)]
mod tests {
    #[test]
    fn forks_and_segments_belong_to_their_relation() {
        for suffix in ["", ".12", "_vm", "_fsm.1", "_init"] {
            let relation = "pg_tblspc/16400/PG_17_202406281/5/16401";
            assert_eq!(super::split_relation(&format!("{relation}{suffix}")), (relation, suffix));
        }
    }
}
