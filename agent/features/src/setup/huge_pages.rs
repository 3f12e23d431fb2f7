//! Reserves huge pages for the PostgreSQL of a new member.
//!
//! Only a running server shows whether it takes huge pages and how many, because the cluster's configuration can override
//! the host's. The kernel is therefore first allowed to allocate them on demand. Once the member is ready, those that it has
//! allocated are reserved, because a later start may find the memory fragmented.

use super::install::Installed;
use anyhow::{Context as _, ensure};
use primacy_os::memory::{self, HugePagePool, ServerMemory};
use primacy_os::text_files;
use primacy_postgres::Bytes;
use std::fs;
use std::path::{Path, PathBuf};

/// The number is low, so that the operator's own files override it.
const FILE: &str = "/etc/sysctl.d/50-primacy.conf";

/// systemd creates this file in a container.
const CONTAINER: &str = "/run/systemd/container";

const RESERVED: &str = "nr_hugepages";
const ON_DEMAND: &str = "nr_overcommit_hugepages";

const MANUAL: &str = "/usr/share/primacy/docs/operations/sizing.md";

/// The kernel's parameters for huge pages, on a host where Primacy manages them.
#[derive(Debug)]
pub struct HugePages {
    /// The directory of the kernel's `vm` parameters.
    parameters: PathBuf,
    file: PathBuf,
    /// The number of pages in half of the host's memory.
    limit: u64,
}

impl HugePages {
    /// Lets the member's PostgreSQL get huge pages at its first start. Returns `None` if the host is left as it is. A failure
    /// is only a warning, because PostgreSQL runs without them.
    pub fn allow(installed: &Installed) -> Option<HugePages> {
        if installed.settings.witness || Path::new(CONTAINER).exists() {
            return None;
        }
        let pool = HugePagePool::read().ok()?;
        // A cgroup's memory limit would not cover them.
        if memory::limit().ok()? < pool.host_bytes {
            return None;
        }
        let limit = (pool.host_bytes / 2).checked_div(pool.page_bytes)?;
        let pages = HugePages { parameters: "/proc/sys/vm".into(), file: FILE.into(), limit };
        match pages.allow_on_demand() {
            Ok(true) => Some(pages),
            Ok(false) => {
                note!(
                    "this host has its own settings for huge pages, which are left unchanged; see {MANUAL}"
                );
                None
            }
            Err(error) => {
                note!("warning: no huge pages are reserved: {error:#}");
                None
            }
        }
    }

    /// Reserves the pages that the member's running PostgreSQL uses, now and at each boot.
    pub fn reserve(&self, installed: &Installed) {
        match server_memory(installed).and_then(|server| self.reserve_for(&server)) {
            Ok(result) => note!("{result}"),
            Err(error) => note!("warning: PostgreSQL's huge pages are not reserved: {error:#}; see {MANUAL}"),
        }
    }

    /// Returns the message for the operator.
    fn reserve_for(&self, server: &ServerMemory) -> anyhow::Result<String> {
        let reserved = self.get(RESERVED)?;
        if !server.uses_huge_pages {
            // Reserved pages would be lost to a server that does not take them, as with `huge_pages = off`.
            if reserved == 0 {
                self.set(ON_DEMAND, 0)?;
                self.remove_file()?;
            }
            return Ok(format!(
                "PostgreSQL runs without huge pages, so none are reserved for it; see {MANUAL}"
            ));
        }
        // Another member on this host may be stopped, and need its pages again.
        let wanted = server.huge_pages_taken.max(reserved);
        ensure!(wanted <= self.limit, "the reservation would exceed half of the memory");
        self.save(wanted)?;
        self.set(RESERVED, wanted)?;
        let found = self.get(RESERVED)?;
        ensure!(found >= wanted, "the kernel has only {found} of {wanted} until the next boot");
        let size = Bytes(wanted * server.huge_page_bytes);
        Ok(format!("reserved {wanted} huge pages ({size}) for PostgreSQL in {}", self.file.display()))
    }

    /// Returns false if somebody else has configured huge pages, in Primacy's file or elsewhere.
    fn allow_on_demand(&self) -> anyhow::Result<bool> {
        let reserved = self.get(RESERVED)?;
        let on_demand = self.get(ON_DEMAND)?;
        if self.file.exists() {
            return Ok(fs::read(&self.file)? == file_text(reserved, on_demand).into_bytes());
        }
        if reserved > 0 || on_demand > 0 {
            return Ok(false);
        }
        self.save(0)?;
        if let Err(error) = self.set(ON_DEMAND, self.limit) {
            self.remove_file()?;
            return Err(error);
        }
        Ok(true)
    }

    fn get(&self, name: &str) -> anyhow::Result<u64> {
        let text = text_files::read(&self.parameters.join(name))?;
        text.trim().parse().with_context(|| format!("vm.{name} is {text:?}"))
    }

    fn set(&self, name: &str, value: u64) -> anyhow::Result<()> {
        fs::write(self.parameters.join(name), value.to_string())
            .with_context(|| format!("could not set vm.{name}"))
    }

    /// Keeps the limit for pages on demand that is in effect, so that the file continues to match the kernel.
    fn save(&self, reserved: u64) -> anyhow::Result<()> {
        let on_demand = Some(self.get(ON_DEMAND)?).filter(|pages| *pages > 0).unwrap_or(self.limit);
        text_files::replace(&self.file, &file_text(reserved, on_demand), text_files::PUBLIC)
    }

    fn remove_file(&self) -> anyhow::Result<()> {
        fs::remove_file(&self.file).with_context(|| format!("could not remove {}", self.file.display()))
    }
}

fn file_text(reserved: u64, on_demand: u64) -> String {
    format!(
        "# Huge pages for PostgreSQL, from `primacy init` or `primacy join`. See {MANUAL}.\n\
         vm.{RESERVED} = {reserved}\n\
         vm.{ON_DEMAND} = {on_demand}\n"
    )
}

fn server_memory(installed: &Installed) -> anyhow::Result<ServerMemory> {
    let path = installed.settings.postgres.data_dir.join("postmaster.pid");
    let lock_file = installed.account.run(|| text_files::read(&path))?;
    let pid = lock_file.lines().next().and_then(|line| line.parse().ok());
    let pid = pid.with_context(|| format!("{} names no process", path.display()))?;
    ServerMemory::read(pid).context("could not measure PostgreSQL's memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(dir: &Path, reserved: u64) -> HugePages {
        let pages = HugePages { parameters: dir.to_owned(), file: dir.join("50-primacy.conf"), limit: 100 };
        pages.set(RESERVED, reserved).unwrap();
        pages.set(ON_DEMAND, 0).unwrap();
        pages
    }

    /// A server on a host whose programs use `taken` huge pages.
    fn server(uses_huge_pages: bool, taken: u64) -> ServerMemory {
        ServerMemory {
            processes: 9,
            page_table_bytes: 0,
            shared_bytes: 40 << 20,
            uses_huge_pages,
            huge_page_bytes: 2 << 20,
            huge_pages_taken: taken,
            huge_pages_unused: 0,
            huge_pages_surplus: 0,
        }
    }

    fn settings(pages: &HugePages) -> [u64; 2] {
        [RESERVED, ON_DEMAND].map(|name| pages.get(name).unwrap())
    }

    /// A host on which an earlier command has reserved 60 pages.
    fn managed_host(dir: &Path) -> HugePages {
        let pages = host(dir, 0);
        assert!(pages.allow_on_demand().unwrap());
        pages.reserve_for(&server(true, 60)).unwrap();
        pages
    }

    #[test]
    fn the_operators_settings_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let pages = host(dir.path(), 7);
        assert!(!pages.allow_on_demand().unwrap());
        assert_eq!(settings(&pages), [7, 0]);
        assert!(!pages.file.exists());
    }

    #[test]
    fn the_operator_takes_over_by_changing_a_setting_or_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let pages = managed_host(dir.path());
        pages.set(RESERVED, 70).unwrap();
        assert!(!pages.allow_on_demand().unwrap());
        pages.set(RESERVED, 60).unwrap();
        assert!(pages.allow_on_demand().unwrap());
        fs::write(&pages.file, file_text(60, 100) + "vm.swappiness = 1\n").unwrap();
        assert!(!pages.allow_on_demand().unwrap());
    }

    #[test]
    fn a_reservation_is_saved_and_limited_to_half_of_the_memory() {
        let dir = tempfile::tempdir().unwrap();
        let pages = managed_host(dir.path());
        assert!(pages.allow_on_demand().unwrap(), "the command can be repeated");
        assert!(pages.reserve_for(&server(true, 101)).is_err());
        let saved = text_files::read(&pages.file).unwrap();
        assert!(saved.ends_with("vm.nr_hugepages = 60\nvm.nr_overcommit_hugepages = 100\n"), "{saved}");
        assert_eq!(settings(&pages), [60, 100]);
    }

    #[test]
    fn the_pages_of_a_stopped_member_stay_reserved() {
        let dir = tempfile::tempdir().unwrap();
        let pages = managed_host(dir.path());
        pages.reserve_for(&server(true, 21)).unwrap();
        pages.reserve_for(&server(false, 0)).unwrap();
        assert_eq!(settings(&pages), [60, 100]);
        assert!(pages.file.exists());
    }

    #[test]
    fn a_server_that_takes_no_huge_pages_leaves_the_host_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let pages = host(dir.path(), 0);
        assert!(pages.allow_on_demand().unwrap());
        assert!(pages.reserve_for(&server(false, 0)).unwrap().contains("none are reserved"));
        assert_eq!(settings(&pages), [0, 0]);
        assert!(!pages.file.exists());
    }

    #[test]
    fn a_file_that_cannot_be_written_changes_no_setting() {
        let dir = tempfile::tempdir().unwrap();
        let pages = HugePages { file: dir.path().join(RESERVED).join("file"), ..host(dir.path(), 0) };
        assert!(pages.allow_on_demand().is_err());
        assert_eq!(settings(&pages), [0, 0]);
    }
}
