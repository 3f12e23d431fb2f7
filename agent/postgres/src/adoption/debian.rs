//! Finds and removes the registration of a data directory with Debian's `postgresql-common`.
//!
//! Its tools take each `/etc/postgresql/VERSION/NAME` with a `postgresql.conf` for a cluster. `pg_dropcluster` deletes the data
//! directory that this file names, whatever version is in it, and `apt purge postgresql-VERSION` runs that command. The file is therefore
//! renamed to `postgresql.base.conf`, which the agent and Patroni read in its place. All other files stay where they are.

use crate::error::Error;
use crate::names::BASE_CONF;
use crate::settings::Settings;
use crate::util::dirs::{entry_names, is_empty, rename_durably};
use crate::util::files;
use crate::util::parser::{Configuration, parameters_in};
use crate::util::quoting::quoted;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "/etc/postgresql";

/// The parent of the default data directories. `apt purge` deletes those if `postgresql-common` is gone already.
const DATA_ROOT: &str = "/var/lib/postgresql";

const MAIN_CONF: &str = "postgresql.conf";

/// Says whether `postgresql.service` starts the cluster: `auto`, which is also the default, `manual` or `disabled`.
const START_CONF: &str = "start.conf";

/// The name for a `postgresql.conf` that the member does not read.
const UNUSED_CONF: &str = "postgresql.conf.unregistered";

/// Begins the `postgresql.conf` that only leads a server that was adopted while running to the agent's file.
pub(super) const ADOPTED_HEADER: &str = "# Written by primacy adopt";

/// The last line of that file once the operator has agreed to its removal.
const REMOVAL_MARK: &str = "# primacy deletes this file when it next starts PostgreSQL.\n";

/// `pg_dropcluster` removes empty directories even of a cluster that it does not know, and PostgreSQL does not start without one
/// that `include_dir` names.
const KEEP_FILE: &str = "README.primacy";
const KEEP_TEXT: &str = "This file keeps pg_dropcluster from removing the directory, which PostgreSQL's configuration may include.\n";

/// A cluster of Debian's tools whose removal would delete a member's data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DebianCluster {
    /// The major version under which it is registered.
    pub version: String,
    /// Its name.
    pub name: String,
    /// Its configuration directory.
    pub directory: PathBuf,
    /// The registration ends at the next start of PostgreSQL.
    pub is_ending: bool,
}

/// The result of [`DebianCluster::unregister`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unregistered {
    /// Debian's tools no longer list the cluster.
    Now,
    /// The running server reads its `postgresql.conf` at each reload, so the agent deletes that before the next start.
    AtNextStart,
}

impl DebianCluster {
    /// The clusters that lead to `data_dir`. This blocks.
    pub fn find(data_dir: &Path) -> Vec<DebianCluster> {
        find_in(Path::new(ROOT), data_dir)
    }

    /// What the registration endangers, as a sentence without its period.
    pub fn danger(&self) -> String {
        let DebianCluster { version, name, .. } = self;
        format!(
            "the data directory is registered as Debian's cluster {version}/{name}, so `pg_dropcluster {version} {name}` or `apt purge \
             postgresql-{version}` would delete it, whichever version it has"
        )
    }

    /// Keeps Debian's `postgresql.service` from starting the cluster at boot. Returns the file if it was changed. This blocks.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn disable_start(&self) -> Result<Option<PathBuf>, Error> {
        let path = self.directory.join(START_CONF);
        let modes = files::read(&path)?.unwrap_or_else(|| "auto".to_owned());
        if !modes.lines().any(|line| line.split('#').next().unwrap_or_default().trim() == "auto") {
            return Ok(None);
        }
        let text = "# Primacy's agent starts this cluster.\nmanual\n";
        fs::write(&path, text).map_err(Error::io(format!("write {}", path.display())))?;
        Ok(Some(path))
    }

    /// Checks that this user can [unregister](Self::unregister) the cluster. `base` is the member's base configuration file, unless
    /// that is in the data directory.
    ///
    /// # Errors
    /// The obstacle, with its remedy.
    pub fn check_removable(&self, data_dir: &Path, base: Option<&Path>) -> Result<(), Error> {
        let main = self.directory.join(MAIN_CONF);
        let shown = self.directory.display();
        let obstacle = if is_same_place(&self.directory, data_dir) {
            format!(
                "{shown} is the data directory or a link to it; set postgresql.data_dir to a path outside {ROOT}, and remove the link"
            )
        } else if access(&self.directory, Access::WRITE_OK | Access::EXEC_OK).is_err() {
            format!("{shown} is not writable; give it to the owner of the data directory")
        } else if self.is_read_by_server(data_dir) && !is_adopted(&main) {
            format!("the running server reads {}; adopt it first, or stop it", main.display())
        } else if self.is_read_indirectly(data_dir, base) {
            format!(
                "the member's configuration includes or links to {}; copy that file to {shown}/{BASE_CONF}, and name the copy instead",
                main.display()
            )
        } else if self.is_base(base) && self.directory.join(BASE_CONF).exists() {
            format!(
                "{shown}/{BASE_CONF} exists, but postgresql.custom_conf names {MAIN_CONF}; move the unused file away"
            )
        } else {
            return Ok(());
        };
        Err(Error::Unfit(format!("{}. It cannot be unregistered, because {obstacle}", self.danger())))
    }

    /// Removes the cluster from Debian's list, and keeps its settings in effect. The agent and PostgreSQL may be running, and the
    /// call can be repeated.
    ///
    /// # Errors
    /// As [`check_removable`](Self::check_removable), or if a file cannot be written.
    pub async fn unregister(&self, data_dir: &Path, base: Option<&Path>) -> Result<Unregistered, Error> {
        self.check_removable(data_dir, base)?;
        self.keep_empty_directories()?;
        let main = self.directory.join(MAIN_CONF);
        let renamed = self.directory.join(BASE_CONF);
        if self.is_read_by_server(data_dir) {
            let mark = |text: &[u8]| match text.ends_with(REMOVAL_MARK.as_bytes()) {
                true => text.to_vec(),
                false => [text, REMOVAL_MARK.as_bytes()].concat(),
            };
            files::update(main, mark).await?;
            return Ok(Unregistered::AtNextStart);
        }
        if is_adopted(&main) {
            files::remove(&main)?;
            files::sync_parent(&main)?;
        } else if let Some(base) = base.filter(|_| self.is_base(base)) {
            // A reload between these two steps would fail, and the next one succeed.
            rename_durably(&main, &renamed)?;
            redirect_include(data_dir, base, &renamed).await?;
        } else {
            rename_durably(&main, &self.directory.join(UNUSED_CONF))?;
        }
        Ok(Unregistered::Now)
    }

    /// Whether the cluster's `postgresql.conf` is the member's `base` configuration file, under that name.
    fn is_base(&self, base: Option<&Path>) -> bool {
        base.is_some_and(|base| {
            base.ends_with(MAIN_CONF) && is_same_place(&base.with_file_name(""), &self.directory)
        })
    }

    /// Whether the member reads that file through an `include` or a symbolic link, which would not follow a rename.
    fn is_read_indirectly(&self, data_dir: &Path, base: Option<&Path>) -> bool {
        let own = base.map_or_else(|| data_dir.join(BASE_CONF), Path::to_owned);
        let mut found = Configuration::default();
        found.read(&own);
        found.read(&data_dir.join("postgresql.auto.conf"));
        found.includes.extend((!self.is_base(base)).then_some(own));
        found.includes.iter().any(|path| is_same_place(path, &self.directory.join(MAIN_CONF)))
    }

    /// Whether a server may be running that was started with this directory or its `postgresql.conf`.
    fn is_read_by_server(&self, data_dir: &Path) -> bool {
        let options = fs::read_to_string(data_dir.join("postmaster.opts")).unwrap_or_default();
        let names_directory = |option: &str| {
            let path = Path::new(option.rsplit('=').next().unwrap_or(option));
            path == self.directory || path == self.directory.join(MAIN_CONF)
        };
        data_dir.join("postmaster.pid").exists() && options.split('"').any(names_directory)
    }

    fn keep_empty_directories(&self) -> Result<(), Error> {
        for name in entry_names(&self.directory)? {
            let path = self.directory.join(name);
            // A directory that this user cannot write stays unprotected.
            if path.is_dir() && is_empty(&path).unwrap_or(false) {
                drop(fs::write(path.join(KEEP_FILE), KEEP_TEXT));
            }
        }
        Ok(())
    }
}

/// Makes the generated `postgresql.conf` include the file `to` instead of `from`.
async fn redirect_include(data_dir: &Path, from: &Path, to: &Path) -> Result<(), Error> {
    let line = |path: &Path| format!("include {}\n", quoted(&path.to_string_lossy()));
    let old = line(from);
    let new = line(to);
    let replace = move |text: &[u8]| match str::from_utf8(text) {
        Ok(text) => text.replace(&old, &new).into_bytes(),
        Err(_) => text.to_vec(),
    };
    files::update(data_dir.join(MAIN_CONF), replace).await.map(drop)
}

fn is_adopted(main: &Path) -> bool {
    fs::read(main).is_ok_and(|text| text.starts_with(ADOPTED_HEADER.as_bytes()))
}

fn is_marked(main: &Path) -> bool {
    is_adopted(main) && fs::read(main).is_ok_and(|text| text.ends_with(REMOVAL_MARK.as_bytes()))
}

fn is_same_place(one: &Path, other: &Path) -> bool {
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    resolved(one) == resolved(other)
}

fn find_in(root: &Path, data_dir: &Path) -> Vec<DebianCluster> {
    let names = |dir: &Path| {
        let mut names: Vec<String> = entry_names(dir)
            .unwrap_or_default()
            .into_iter()
            .filter_map(|name| name.into_string().ok())
            .collect();
        names.sort();
        names
    };
    // The tools delete a directory with everything below it.
    let own = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
    let contains_data = |path: &Path| {
        data_dir.starts_with(path) || path.canonicalize().is_ok_and(|path| own.starts_with(path))
    };
    let mut found = Vec::new();
    for version in names(root) {
        for name in names(&root.join(&version)) {
            let directory = root.join(&version).join(&name);
            let main = directory.join(MAIN_CONF);
            if main.symlink_metadata().is_err() {
                continue;
            }
            let named =
                parameters_in(&main).remove("data_directory").filter(|it| !it.is_empty()).map(PathBuf::from);
            let mut targets = vec![directory.join("pgdata"), directory.clone()];
            // A cluster that has its data elsewhere must stay registered.
            if named.as_ref().is_none_or(|named| !named.exists()) {
                targets.push(Path::new(DATA_ROOT).join(&version).join(&name));
            }
            targets.extend(named);
            if targets.iter().any(|target| contains_data(target)) {
                found.push(DebianCluster {
                    version: version.clone(),
                    name,
                    directory,
                    is_ending: is_marked(&main),
                });
            }
        }
    }
    found
}

impl Settings {
    /// Ends a registration that had to wait for the server to stop.
    pub(crate) fn finish_unregistration(&self) {
        let Some(main) = self.external_conf.as_ref().filter(|main| is_marked(main)) else { return };
        match files::remove(main).and_then(|()| files::sync_parent(main)) {
            Ok(()) => {
                tracing::info!(path = %main.display(), "unregistered the data directory from Debian's tools")
            }
            Err(error) => {
                tracing::warn!(%error, "could not unregister the data directory from Debian's tools")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::layout::after_unregistration;

    /// A registered cluster and its data directory, below a new directory.
    struct Layout {
        root: PathBuf,
        data: PathBuf,
        main: PathBuf,
    }

    impl Layout {
        fn new(name: &str) -> Layout {
            let root = std::env::temp_dir().join(format!("primacy-debian-{name}-{}", std::process::id()));
            let data = root.join("data");
            let main = root.join("etc/15/main").join(MAIN_CONF);
            fs::create_dir_all(&data).unwrap();
            fs::create_dir_all(main.with_file_name("conf.d")).unwrap();
            fs::write(&main, format!("data_directory = '{}'\n", data.display())).unwrap();
            Layout { root, data, main }
        }

        fn find(&self) -> Vec<DebianCluster> {
            find_in(&self.root.join("etc"), &self.data)
        }
    }

    impl Drop for Layout {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.root).unwrap();
        }
    }

    #[tokio::test]
    async fn the_settings_stay_in_effect() {
        let layout = Layout::new("settings");
        let generated = layout.data.join(MAIN_CONF);
        fs::write(&generated, format!("include '{}'\n", layout.main.display())).unwrap();
        assert_eq!(find_in(&layout.root.join("etc"), &layout.root.join("other")), []);

        let done = layout.find()[0].unregister(&layout.data, Some(&layout.main)).await.unwrap();
        assert_eq!(done, Unregistered::Now);
        assert_eq!(layout.find(), []);
        assert!(parameters_in(&generated).contains_key("data_directory"));
        assert!(after_unregistration(&layout.main).exists());
        assert!(!is_empty(&layout.main.with_file_name("conf.d")).unwrap());
    }

    #[test]
    fn a_file_that_is_included_or_linked_is_not_renamed() {
        let layout = Layout::new("indirect");
        let base = layout.data.join(BASE_CONF);
        let is_refused = || layout.find()[0].check_removable(&layout.data, None).is_err();
        assert!(!is_refused());
        fs::write(&base, format!("include_if_exists '{}'\n", layout.main.display())).unwrap();
        assert!(is_refused());
        fs::remove_file(&base).unwrap();
        std::os::unix::fs::symlink(&layout.main, &base).unwrap();
        assert!(is_refused());
    }

    #[tokio::test]
    async fn a_running_server_keeps_its_file() {
        let layout = Layout::new("running");
        fs::write(layout.data.join("postmaster.pid"), "1").unwrap();
        let options = format!("postgres \"--config-file={}\"", layout.main.display());
        fs::write(layout.data.join("postmaster.opts"), options).unwrap();
        let error = layout.find()[0].unregister(&layout.data, None).await.unwrap_err();
        assert!(error.to_string().contains("the running server reads"), "{error}");

        let text = fs::read_to_string(&layout.main).unwrap();
        fs::write(&layout.main, format!("{ADOPTED_HEADER}\n{text}")).unwrap();
        assert_eq!(layout.find()[0].unregister(&layout.data, None).await.unwrap(), Unregistered::AtNextStart);
        assert!(layout.find()[0].is_ending);
    }
}
