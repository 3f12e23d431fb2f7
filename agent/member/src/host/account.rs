//! The operating system user that runs the agent, and how root acts on its behalf.
//!
//! That user can plant symbolic links in its own directories, so root never writes there with its own privileges.

use anyhow::{Context as _, anyhow, ensure};
use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

/// A user, with its groups.
#[derive(Clone, Debug)]
pub struct Account {
    /// The user ID.
    pub uid: u32,
    /// The ID of the primary group.
    pub gid: u32,
    groups: Vec<u32>,
}

impl Account {
    /// The user `postgres` if this process runs as root, and else the current user.
    ///
    /// # Errors
    /// If there is no user `postgres`.
    pub fn service() -> anyhow::Result<Account> {
        if geteuid().is_root() {
            return Account::named("postgres").context("install PostgreSQL, whose package creates this user");
        }
        Ok(Account { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups: Vec::new() })
    }

    /// Looks up a user by name or number with `id`, which also knows the users of a directory service.
    ///
    /// # Errors
    /// If there is no such user.
    pub fn named(user: &str) -> anyhow::Result<Account> {
        let ids = |option: &str| -> anyhow::Result<Vec<u32>> {
            let output = primacy_os::system_command("id")
                .args([option, "--", user])
                .output()
                .context("could not run id")?;
            let words = String::from_utf8_lossy(&output.stdout);
            let ids: Vec<u32> = words.split_whitespace().filter_map(|word| word.parse().ok()).collect();
            ensure!(!ids.is_empty(), "there is no user {user}");
            Ok(ids)
        };
        Ok(Account { uid: ids("-u")?[0], gid: ids("-g")?[0], groups: ids("-G")? })
    }

    /// Whether this process runs as another user, which can only be root.
    pub fn is_other(&self) -> bool {
        geteuid().as_raw() != self.uid
    }

    /// Runs `work` with only this user's privileges, and waits for it. Linux keeps credentials per thread, so the rest
    /// of the process is unaffected.
    ///
    /// # Errors
    /// If the privileges cannot be dropped, or `work` fails.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        let as_user = || {
            if self.is_other() {
                self.drop_privileges().with_context(|| format!("could not switch to user {}", self.uid))?;
            }
            work()
        };
        let ended = std::thread::scope(|scope| scope.spawn(as_user).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Like [`run`](Self::run), for asynchronous work. It gets its own runtime.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn block_on<T: Send>(
        &self,
        work: impl AsyncFnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        self.run(|| primacy_os::runtime::block_on(work())?)
    }

    fn drop_privileges(&self) -> io::Result<()> {
        let uid = Uid::from_raw(self.uid);
        let gid = Gid::from_raw(self.gid);
        set_thread_groups(&self.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
        set_thread_res_gid(gid, gid, gid)?;
        Ok(set_thread_res_uid(uid, uid, uid)?)
    }

    /// Makes the absolute path `dir` a directory of this user. `mode` applies if it is created or handed over. Root
    /// hands over only an empty directory, and only if no other user can redirect its path.
    ///
    /// # Errors
    /// If the directory cannot be created, or belongs to another user.
    pub fn own_directory(&self, dir: &Path, mode: u32) -> anyhow::Result<()> {
        let shown = dir.display();
        let attempt = self.run(|| {
            create_all(dir, mode).with_context(|| format!("could not create {shown}"))?;
            let owner = dir.metadata()?.uid();
            ensure!(owner == self.uid, "{shown} belongs to user {owner}; run: chown {} {shown}", self.uid);
            Ok(())
        });
        if attempt.is_ok() || !self.is_other() || !is_controlled_by_root(dir) {
            return attempt;
        }
        create_all(dir, mode).with_context(|| format!("could not create {shown}"))?;
        // In a directory such as /tmp, another user may have been faster.
        if !is_controlled_by_root(dir) || !entries(dir)?.is_empty() {
            return attempt;
        }
        fs::set_permissions(dir, Permissions::from_mode(mode))?;
        std::os::unix::fs::chown(dir, Some(self.uid), Some(self.gid))?;
        self.run(|| {
            File::open(dir).map(drop).with_context(|| format!("user {} cannot reach {shown}", self.uid))
        })
    }
}

/// Creates `dir` with `mode` and its missing parents with mode 0755, whatever the umask is.
///
/// # Errors
/// If a directory cannot be created.
pub fn create_all(dir: &Path, mode: u32) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    create_all(parent, 0o755)?;
    DirBuilder::new().mode(mode).create(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(mode))?;
    File::open(parent)?.sync_all()
}

/// The names in a directory, except `lost+found`. A missing directory has none.
///
/// # Errors
/// If it cannot be read.
pub fn entries(dir: &Path) -> anyhow::Result<Vec<String>> {
    let found = primacy_os::text_files::list(dir)
        .map_err(|error| anyhow!("could not read {}: {error}", dir.display()))?;
    let names = found.iter().map(|path| path.file_name().unwrap_or_default().to_string_lossy().into_owned());
    Ok(names.filter(|name| name != "lost+found").collect())
}

/// Whether only root can change where the absolute `path` leads, as far as the path exists.
pub fn is_controlled_by_root(path: &Path) -> bool {
    primacy_os::is_controlled_by_root(path)
}
