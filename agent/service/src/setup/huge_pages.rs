//! Reserves huge pages for the PostgreSQL of a new member.
//!
//! Only a running server shows how many it needs, because the cluster's configuration can override the host's sizes. The
//! kernel is therefore first allowed to allocate them on demand. Once the member is ready, they are reserved, because a
//! later start may find the memory fragmented.

use super::install::Installed;
use crate::host::files;
use crate::memory::{self, HugePagePool, ServerMemory};
use anyhow::Context as _;
use primacy_postgres::Bytes;
use std::fs;
use std::path::{Path, PathBuf};

/// The number is low, so that the operator's own files override it.
const FILE: &str = "/etc/sysctl.d/50-primacy.conf";

const RESERVED: &str = "nr_hugepages";
const ON_DEMAND: &str = "nr_overcommit_hugepages";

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
        if installed.settings.witness || !(installed.is_new || Path::new(FILE).exists()) {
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
                note!("this host has its own settings for huge pages, which are left unchanged");
                None
            }
            Err(error) => {
                note!("warning: no huge pages are reserved: {error:#}");
                None
            }
        }
    }

    /// Reserves the pages that the member's running PostgreSQL needs, now and at each boot.
    pub fn reserve(&self, installed: &Installed) {
        if let Err(error) = self.reserve_for(installed) {
            note!("warning: no huge pages are reserved: {error:#}; see docs/operations/sizing.md");
        }
    }

    fn reserve_for(&self, installed: &Installed) -> anyhow::Result<()> {
        let path = installed.settings.postgres.data_dir.join("postmaster.pid");
        let lock_file = installed.account.run(|| files::read(&path))?;
        let pid = lock_file.lines().next().and_then(|line| line.parse().ok());
        let pid = pid.with_context(|| format!("{} names no process", path.display()))?;
        let server = ServerMemory::read(pid).context("could not measure PostgreSQL's memory")?;
        let wanted = server.huge_pages_to_reserve().context("the kernel has no huge pages")?;
        self.set_reserved(wanted)?;
        let size = Bytes(wanted * server.huge_page_bytes);
        note!("reserved {wanted} huge pages ({size}) for PostgreSQL in {FILE}");
        if !server.uses_huge_pages {
            note!("PostgreSQL uses them after its next restart, unless huge_pages is off");
        }
        Ok(())
    }

    /// Returns false if somebody else has configured huge pages.
    fn allow_on_demand(&self) -> anyhow::Result<bool> {
        if self.file.exists() {
            return Ok(true);
        }
        if self.get(RESERVED)? > 0 || self.get(ON_DEMAND)? > 0 {
            return Ok(false);
        }
        self.set(ON_DEMAND, self.limit)?;
        self.save(0)?;
        Ok(true)
    }

    fn set_reserved(&self, wanted: u64) -> anyhow::Result<()> {
        anyhow::ensure!(wanted <= self.limit, "they would take more than half of the memory");
        self.save(wanted)?;
        self.set(RESERVED, wanted)?;
        let found = self.get(RESERVED)?;
        anyhow::ensure!(
            found >= wanted,
            "the memory is fragmented, and has only {found} of {wanted}. The next boot reserves all"
        );
        Ok(())
    }

    fn get(&self, name: &str) -> anyhow::Result<u64> {
        let text = files::read(&self.parameters.join(name))?;
        text.trim().parse().with_context(|| format!("vm.{name} is {text:?}"))
    }

    fn set(&self, name: &str, value: u64) -> anyhow::Result<()> {
        fs::write(self.parameters.join(name), value.to_string())
            .with_context(|| format!("could not set vm.{name}"))
    }

    fn save(&self, reserved: u64) -> anyhow::Result<()> {
        let text = format!(
            "# Huge pages for PostgreSQL, from `primacy init` or `primacy join`. See docs/operations/sizing.md.\n\
             vm.{RESERVED} = {reserved}\n\
             vm.{ON_DEMAND} = {}\n",
            self.limit
        );
        files::replace(&self.file, &text, files::PUBLIC)
    }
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

    #[test]
    fn the_operators_settings_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let pages = host(dir.path(), 7);
        assert!(!pages.allow_on_demand().unwrap());
        assert_eq!(pages.get(ON_DEMAND).unwrap(), 0);
        assert!(!pages.file.exists());
    }

    #[test]
    fn a_reservation_is_saved_and_limited_to_half_of_the_memory() {
        let dir = tempfile::tempdir().unwrap();
        let pages = host(dir.path(), 0);
        assert!(pages.allow_on_demand().unwrap());
        pages.set_reserved(60).unwrap();
        assert!(pages.allow_on_demand().unwrap(), "the command can be repeated");
        assert!(pages.set_reserved(101).is_err());
        let saved = files::read(&pages.file).unwrap();
        assert!(saved.ends_with("vm.nr_hugepages = 60\nvm.nr_overcommit_hugepages = 100\n"), "{saved}");
        assert_eq!([RESERVED, ON_DEMAND].map(|name| pages.get(name).unwrap()), [60, 100]);
    }
}
