//! Resolves, checks and locks the directories of an instance before PostgreSQL is started in them.

use anyhow::{Context, bail};
use primacy_postgres::{Version, names};
use rustix::fs::{Access, AtFlags, CWD, FlockOperation, StatxAttributes, StatxFlags, access, flock, statx};
use rustix::process::geteuid;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The canonical path of a data directory, without symbolic links or a trailing slash. The run directory and
/// the lock are derived from it, so every spelling must give the same result. The directory need not exist
/// yet.
pub fn resolve(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let shown = data_dir.display();
    let (Some(parent), Some(name)) = (data_dir.parent(), data_dir.file_name()) else {
        bail!(
            "postgresql.data_dir: {shown} cannot be a data directory; the path must end in a directory name"
        );
    };
    let resolved = match data_dir.canonicalize() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            create(parent)?;
            let path = parent.canonicalize().context("postgresql.data_dir")?.join(name);
            if path.symlink_metadata().is_ok() {
                bail!("postgresql.data_dir: {shown} is a dangling symbolic link");
            }
            path
        }
        result => result.with_context(|| format!("postgresql.data_dir: could not resolve {shown}"))?,
    };
    check_not_mounted(&resolved)?;
    Ok(resolved)
}

fn check_not_mounted(resolved: &Path) -> anyhow::Result<()> {
    if resolved.file_name().is_none() || is_mount_point(resolved) {
        bail!(
            "postgresql.data_dir: {} is a mount point, which cannot be renamed for a re-clone; use a subdirectory of it",
            resolved.display()
        );
    }
    Ok(())
}

/// The agent's checks of an existing data directory, for `validate`: creates nothing, and any user can run it.
pub fn check_existing(data_dir: &Path, port: u16) -> anyhow::Result<()> {
    let Ok(resolved) = data_dir.canonicalize() else { return Ok(()) };
    check_not_mounted(&resolved)?;
    check_socket(&run_dir_of(&resolved), port)?;
    let parent = resolved.parent().unwrap_or(&resolved);
    let (owner, parent_dir) = (resolved.metadata()?.uid(), parent.metadata()?);
    if owner == geteuid().as_raw() {
        return check_owner(&resolved);
    }
    // The groups of the data directory's owner are unknown here, so assume that it can write to a parent
    // directory that is writable by group or others.
    if parent_dir.uid() != owner && parent_dir.mode() & 0o022 == 0 {
        return Err(unwritable(owner, parent));
    }
    Ok(())
}

fn unwritable(user: u32, parent: &Path) -> anyhow::Error {
    let parent = parent.display();
    anyhow::anyhow!(
        "postgresql.data_dir: user {user} cannot read and write {parent}, where data directories are created and set \
         aside; run: chown {user} {parent}"
    )
}

fn is_mount_point(path: &Path) -> bool {
    let stat = statx(CWD, path, AtFlags::empty(), StatxFlags::TYPE);
    stat.is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Refuses to run as root: PostgreSQL would not start, and could not access the files that root creates.
pub fn check_user() -> anyhow::Result<()> {
    if geteuid().is_root() {
        bail!(
            "cannot run as root, because PostgreSQL cannot; run it as the user that owns the data directory"
        );
    }
    Ok(())
}

/// Checks the owner and mode that PostgreSQL requires of a data directory, and that the parent directory is
/// writable, which is needed to set the data directory aside.
pub fn check_owner(data_dir: &Path) -> anyhow::Result<()> {
    let (shown, user) = (data_dir.display(), geteuid().as_raw());
    if let Ok(metadata) = data_dir.metadata() {
        if metadata.uid() != user {
            bail!(
                "postgresql.data_dir: {shown} is owned by user {}, but the agent runs as user {user}; run the agent as \
                 the owner, or run: chown -R {user} {shown}",
                metadata.uid()
            );
        }
        // PostgreSQL allows read access for the group, and no access for others.
        if metadata.mode() & 0o027 != 0 && data_dir.join("PG_VERSION").exists() {
            bail!(
                "postgresql.data_dir: {shown} has mode {:04o}, but PostgreSQL requires 0700 or 0750; run: chmod 0700 {shown}",
                metadata.mode() & 0o7777
            );
        }
    }
    let parent_dir = data_dir.parent().unwrap_or(data_dir);
    if access(parent_dir, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK).is_err() {
        return Err(unwritable(user, parent_dir));
    }
    Ok(())
}

/// Creates the run directory, which holds the sockets, locks and journal. It is beside the data directory, so
/// that each instance has its own.
pub fn run_dir(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let run_dir = run_dir_of(data_dir);
    create(&run_dir)?;
    Ok(run_dir)
}

/// The path of the run directory, without creating it.
pub fn run_dir_of(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.as_os_str().to_owned();
    name.push(names::RUN_SUFFIX);
    PathBuf::from(name)
}

/// Checks that the path of PostgreSQL's socket in the run directory fits into the kernel's socket address.
pub fn check_socket(run_dir: &Path, port: u16) -> anyhow::Result<()> {
    const LONGEST: usize = 107;
    let socket = run_dir.join(format!(".s.PGSQL.{port}"));
    let length = socket.as_os_str().len();
    if length > LONGEST {
        bail!(
            "postgresql.data_dir: use a shorter path; PostgreSQL's socket {} would be {length} bytes long, and the \
             limit is {LONGEST}",
            socket.display()
        );
    }
    Ok(())
}

/// PostgreSQL's programs that the agent runs.
const REQUIRED_PROGRAMS: [&str; 8] = [
    "initdb",
    "pg_basebackup",
    "pg_controldata",
    "pg_receivewal",
    "pg_rewind",
    "pg_waldump",
    "postgres",
    "psql",
];

/// Finds the directory of PostgreSQL's programs: the `configured` one, else that of `initdb` on the `PATH`, else the one
/// that packages install to.
///
/// # Errors
/// If any required program is missing. Noticing that only after a failover would keep the member from rejoining.
pub fn find_bin_dir(configured: Option<&Path>, data_dir: &Path) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = || std::env::split_paths(&path).find(|dir| dir.join("initdb").is_file());
    let bin_dir = configured.map(Path::to_owned).or_else(on_path).or_else(|| packaged(data_dir)).context(
        "postgresql.bin_dir is not set, and there is no initdb on the PATH; set it to the directory of PostgreSQL's programs",
    )?;
    check_programs(&bin_dir)?;
    Ok(bin_dir)
}

/// The programs from Debian or RPM packages for the version of the data; without data, those of the only installed version.
fn packaged(data_dir: &Path) -> Option<PathBuf> {
    let wanted = std::fs::read_to_string(data_dir.join("PG_VERSION")).ok();
    let versions = Version::all()
        .filter(|version| wanted.as_ref().is_none_or(|text| text.trim() == version.to_string()));
    let dirs = versions
        .flat_map(|major| [format!("/usr/lib/postgresql/{major}/bin"), format!("/usr/pgsql-{major}/bin")]);
    let mut installed = dirs.map(PathBuf::from).filter(|dir| dir.join("initdb").is_file());
    installed.next().filter(|_| installed.next().is_none())
}

fn check_programs(bin_dir: &Path) -> anyhow::Result<()> {
    let missing: Vec<&str> =
        REQUIRED_PROGRAMS.into_iter().filter(|name| !bin_dir.join(name).is_file()).collect();
    if !missing.is_empty() {
        bail!(
            "postgresql.bin_dir: no {} in {}; set it to the directory of PostgreSQL's server programs, such as \
             /usr/lib/postgresql/15/bin",
            missing.join(", "),
            bin_dir.display()
        );
    }
    Ok(())
}

fn create(dir: &Path) -> anyhow::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| format!("postgresql.data_dir: could not create {}", dir.display()))
}

/// Takes the exclusive lock on an instance. Two agents on one data directory would undo each other's
/// operations.
pub fn lock(run_dir: &Path) -> anyhow::Result<File> {
    let path = run_dir.join("agent.lock");
    let open = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let mut file = open.with_context(|| format!("could not open {}", path.display()))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let pid = std::fs::read_to_string(&path).unwrap_or_default();
        bail!(
            "another agent or primacy command is using this data directory: process {} holds {}",
            pid.trim(),
            path.display()
        );
    }
    // The pid is only used in the error message above.
    let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    fn scratch(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("primacy-place-{}-{name}", std::process::id()));
        std::fs::create_dir_all(dir.join("real")).expect("a scratch folder");
        symlink("real", dir.join("link")).expect("a link");
        dir.canonicalize().expect("a canonical path")
    }

    #[test]
    fn reports_wrong_owner_or_mode_with_a_remedy() {
        let dir = scratch("owner");
        let data = dir.join("real");
        let mode = |mode| std::fs::set_permissions(&data, PermissionsExt::from_mode(mode)).expect("a mode");
        mode(0o755);
        check_owner(&data).expect("an empty folder is replaced");
        std::fs::write(data.join("PG_VERSION"), "15\n").expect("a file");
        let refused = |path: &Path| format!("{:#}", check_owner(path).expect_err("a refusal"));
        assert!(
            refused(&data).contains("mode 0755") && refused(&data).contains("chmod 0700"),
            "{}",
            refused(&data)
        );
        for fit in [0o700, 0o750] {
            mode(fit);
            check_owner(&data).expect("a valid mode");
        }
        if !geteuid().is_root() {
            assert!(refused(Path::new("/proc/1")).contains("chown -R"), "{}", refused(Path::new("/proc/1")));
            assert!(
                refused(Path::new("/new")).contains("cannot read and write /"),
                "{}",
                refused(Path::new("/new"))
            );
        }
    }

    #[test]
    fn lock_error_names_the_process() {
        let dir = scratch("pid");
        let held = lock(&dir).expect("it is free");
        let refused = format!("{:#}", lock(&dir).expect_err("it is held"));
        assert!(refused.contains(&format!("process {} holds", std::process::id())), "{refused}");
        drop(held);
        lock(&dir).expect("it is free again");
    }

    #[test]
    fn resolves_all_spellings_to_one_path() {
        let dir = scratch("names");
        let names = ["real/pg", "real/pg/", "real/pg/.", "link/pg", "link/pg//"];
        let resolved = |name: &str| resolve(&dir.join(name)).expect("a valid path");
        for exists in [false, true] {
            for name in names {
                assert_eq!(resolved(name), dir.join("real/pg"), "{name}, exists: {exists}");
            }
            std::fs::create_dir_all(dir.join("real/pg")).expect("a data directory");
        }
        symlink("real/pg", dir.join("also")).expect("a link");
        assert_eq!(resolved("also"), dir.join("real/pg"));
        assert_eq!(resolved("new/er/pg"), dir.join("new/er/pg"));
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn rejects_unusable_paths() {
        let dir = scratch("refused");
        symlink("nowhere", dir.join("dangling")).expect("a link");
        let refusal = |path: &Path| resolve(path).expect_err("an invalid path").to_string();
        assert!(refusal(&dir.join("dangling")).contains("dangling symbolic link"));
        assert!(refusal(&dir.join("dangling/")).contains("dangling symbolic link"));
        assert!(refusal(Path::new("/")).contains("cannot be a data directory"));
        assert!(refusal(&dir.join("pg/..")).contains("cannot be a data directory"));
        assert!(refusal(Path::new("/proc")).contains("use a subdirectory"));
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn rejects_too_long_socket_paths() {
        for (length, fits) in [(93, true), (94, false)] {
            let run_dir = PathBuf::from(format!("/{}", "a".repeat(length - 1)));
            let socket = run_dir.join(".s.PGSQL.5432");
            assert_eq!(check_socket(&run_dir, 5432).is_ok(), fits, "{length}");
            let address = std::os::unix::net::SocketAddr::from_pathname(socket);
            assert_eq!(address.is_ok(), fits, "the kernel's limit differs at length {length}");
        }
    }

    #[test]
    fn requires_all_programs() {
        let dir = scratch("programs");
        let create = |name: &str| std::fs::write(dir.join(name), "").expect("a program");
        REQUIRED_PROGRAMS.into_iter().filter(|name| !["pg_rewind", "psql"].contains(name)).for_each(create);
        let refusal = check_programs(&dir).expect_err("two are missing").to_string();
        assert!(refusal.starts_with("postgresql.bin_dir: no pg_rewind, psql in "), "{refusal}");
        ["pg_rewind", "psql"].into_iter().for_each(create);
        check_programs(&dir).expect("all are there");
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn lock_covers_all_spellings_of_a_path() {
        let dir = scratch("lock");
        let held = |name: &str| lock(&run_dir(&resolve(&dir.join(name))?)?);
        let first = held("real/pg").expect("the lock is free");
        assert!(held("link/pg/").expect_err("the first one holds it").to_string().contains("another agent"));
        drop(first);
        held("link/pg/").expect("the lock is free again");
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }
}
