//! Resolves, checks and locks the directories of an instance before PostgreSQL is started in them.

use anyhow::{Context, bail};
use primacy_postgres::{Version, layout, names};
use rustix::fs::{Access, FlockOperation, access, flock};
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const LOCK: &str = "agent.lock";

/// The directories of an instance, locked against other agents and commands.
pub struct Claim {
    /// The data directory, with symbolic links resolved.
    pub data_dir: PathBuf,
    /// The run directory.
    pub run_dir: PathBuf,
    /// Holds the lock for as long as it is open.
    pub lock: File,
}

/// Creates and locks the run directory, and finishes an interrupted move of the data. `configured` is `primacy.run_dir`.
pub fn claim(data_dir: &Path, configured: Option<&Path>) -> anyhow::Result<Claim> {
    let (data_dir, run_dir) = create_all(data_dir, configured)?;
    let lock = lock(&run_dir)?;
    primacy_postgres::finish_move(&data_dir)?;
    Ok(Claim { data_dir, run_dir, lock })
}

/// Checks and creates the agent's directories. Returns the paths of the data directory and of the run directory.
pub fn create_all(data_dir: &Path, configured: Option<&Path>) -> anyhow::Result<(PathBuf, PathBuf)> {
    let (data_dir, run_dir) = check_layout(data_dir, configured)?;
    create("postgresql.data_dir", data_dir.parent().unwrap_or(&data_dir))?;
    layout::prepare(&data_dir).context("postgresql.data_dir")?;
    create("primacy.run_dir", &run_dir)?;
    Ok((data_dir, run_dir))
}

/// The canonical path of a data directory, without symbolic links or a trailing slash. The run directory and
/// the lock are derived from it, so every spelling must give the same result. The directory need not exist
/// yet, and nothing is created.
pub fn resolve(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let shown = data_dir.display();
    if data_dir.file_name().is_none() {
        bail!(
            "postgresql.data_dir: {shown} cannot be a data directory; the path must end in a directory name"
        );
    }
    canonical(data_dir).with_context(|| format!("postgresql.data_dir: could not resolve {shown}"))
}

fn canonical(path: &Path) -> anyhow::Result<PathBuf> {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == ErrorKind::NotFound => {
            let path = canonical(parent)?.join(name);
            if path.is_symlink() {
                bail!("{} is a dangling symbolic link", path.display());
            }
            Ok(path)
        }
        (result, _) => Ok(result?),
    }
}

/// The path of the run directory, which holds the sockets, locks, journal and state. It is the same for every user and
/// every spelling of the paths. Nothing is created.
pub fn locate_run_dir(data_dir: &Path, configured: Option<&Path>) -> PathBuf {
    let resolved = |path: &Path| canonical(path).unwrap_or_else(|_| path.to_owned());
    configured.map_or_else(|| layout::run_dir(&resolved(data_dir)), resolved)
}

/// Checks that this user could claim the directories and start PostgreSQL in them. Nothing is created.
pub fn check(data_dir: &Path, configured: Option<&Path>, port: u16) -> anyhow::Result<()> {
    let (data_dir, run_dir) = check_layout(data_dir, configured)?;
    if layout::server_socket_dir(&data_dir, &run_dir, port).is_none() {
        bail!(
            "primacy.run_dir: {} is too long for PostgreSQL's socket; choose a path of at most 92 bytes",
            run_dir.display()
        );
    }
    Ok(())
}

fn check_layout(data_dir: &Path, configured: Option<&Path>) -> anyhow::Result<(PathBuf, PathBuf)> {
    let data_dir = resolve(data_dir)?;
    check_owner(&data_dir)?;
    check_writable("postgresql.data_dir", &data_dir)?;
    let run_dir = locate_run_dir(&data_dir, configured);
    let default = layout::run_dir(&data_dir);
    check_writable("primacy.run_dir", &run_dir)?;
    check_files_writable(
        "primacy.run_dir",
        [LOCK, "guard.lock", names::SERVER_LOG].map(|name| run_dir.join(name)),
    )?;
    if run_dir != default && default.join(names::IDENTITY).exists() {
        bail!(
            "primacy.run_dir: this member's state is in {}; stop the agent and PostgreSQL, and move that directory to {}",
            default.display(),
            run_dir.display()
        );
    }
    // Without `peer` authentication, every user who can reach the socket is a superuser.
    if configured.is_some() && run_dir.metadata().is_ok_and(|found| found.mode() & 0o077 != 0) {
        let shown = run_dir.display();
        bail!(
            "primacy.run_dir: other users can access {shown}; use a directory of its own, and run: chmod 0700 {shown}"
        );
    }
    if layout::has_work_dir(&data_dir) {
        check_writable("postgresql.data_dir", &layout::work_dir(&data_dir))?;
    }
    if layout::has_work_dir(&data_dir) || layout::needs_work_dir(&data_dir) {
        check_nothing_beside(&data_dir)?;
    }
    Ok((data_dir, run_dir))
}

/// Refuses to overlook an interrupted operation or unarchived WAL from the time before the directory became a mount point.
fn check_nothing_beside(data_dir: &Path) -> anyhow::Result<()> {
    for suffix in [names::REWIND_MARKER_SUFFIX, names::TRANSIT_SUFFIX, names::SPOOL_SUFFIX] {
        let path = layout::with_suffix(data_dir, suffix);
        if path.is_file() || path.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            bail!(
                "postgresql.data_dir: {} can no longer be renamed, so the agent keeps its files inside it; move {} to {}",
                data_dir.display(),
                path.display(),
                layout::inner_path(data_dir, suffix).display()
            );
        }
    }
    Ok(())
}

/// Checks that this user can write in `dir`, or can create it. `key` is the setting that names it.
pub fn check_writable(key: &str, dir: &Path) -> anyhow::Result<()> {
    let shown = dir.display();
    let user = geteuid().as_raw();
    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
    if !existing.is_dir() {
        bail!("{key}: {} is not a directory", existing.display());
    }
    let Err(error) = access(existing, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK) else {
        return Ok(());
    };
    let quoted = shlex::try_quote(&shown.to_string()).map(String::from).unwrap_or_default();
    bail!(
        "{key}: user {user} cannot read and write {}: {error}; run as root: install -d -m 0700 -o {user} {quoted}",
        existing.display()
    )
}

/// Checks that this user can write those of the files that exist.
pub fn check_files_writable(key: &str, paths: impl IntoIterator<Item = PathBuf>) -> anyhow::Result<()> {
    match paths.into_iter().find(|path| path.exists() && access(path, Access::WRITE_OK).is_err()) {
        Some(path) => {
            let shown = path.display();
            let user = geteuid().as_raw();
            bail!("{key}: user {user} cannot write {shown}; run as root: chown {user} {shown}")
        }
        None => Ok(()),
    }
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

/// Checks the owner and mode that PostgreSQL requires of a data directory.
pub fn check_owner(data_dir: &Path) -> anyhow::Result<()> {
    let shown = data_dir.display();
    let user = geteuid().as_raw();
    if let Ok(metadata) = data_dir.metadata() {
        if metadata.uid() != user {
            bail!(
                "postgresql.data_dir: {shown} is owned by user {}, but the agent runs as user {user}; run the agent as \
                 the owner, or run: chown -R {user} {shown}",
                metadata.uid()
            );
        }
        // PostgreSQL allows read access for the group, and no access for others. The agent corrects its own directory.
        let has = |name| data_dir.join(name).exists();
        if metadata.mode() & 0o027 != 0 && has("PG_VERSION") && !has(names::IDENTITY) {
            bail!(
                "postgresql.data_dir: {shown} has mode {:04o}, but PostgreSQL requires 0700 or 0750; run: chmod 0700 {shown}",
                metadata.mode() & 0o7777
            );
        }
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
/// that packages install to. `names` has the file names of renamed programs.
///
/// # Errors
/// If any required program is missing. Noticing that only after a failover would keep the member from rejoining.
pub fn find_bin_dir(
    configured: Option<&Path>,
    data_dir: &Path,
    names: &BTreeMap<String, String>,
) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = || std::env::split_paths(&path).find(|dir| has_program(dir, "initdb", names));
    let bin_dir = match configured.map(Path::to_owned).or_else(on_path) {
        Some(dir) => dir,
        None => choose_packaged(Version::of_data(data_dir).ok(), packaged())?,
    };
    check_programs(&bin_dir, names)?;
    Ok(bin_dir)
}

/// The programs from Debian or RPM packages.
fn packaged() -> BTreeMap<Version, PathBuf> {
    let find =
        |version| super::majors::packaged(version).into_iter().find(|dir| dir.join("initdb").is_file());
    Version::all().filter_map(|version| Some((version, find(version)?))).collect()
}

/// The programs for the version of the `data`; without data, the newest.
fn choose_packaged(
    data: Option<Version>,
    mut installed: BTreeMap<Version, PathBuf>,
) -> anyhow::Result<PathBuf> {
    let versions = Vec::from_iter(installed.keys().map(Version::to_string)).join(" and ");
    match data.filter(|_| !installed.is_empty()) {
        Some(data) => installed.remove(&data).with_context(|| {
            format!(
                "the data directory is PostgreSQL {data}, but the installed packages are of {versions}; install version {data}{}, or set \
                 postgresql.bin_dir to its programs",
                super::machine::or_value("change image.tag")
            )
        }),
        None => installed.into_values().next_back().context(
            "postgresql.bin_dir is not set, and there is no initdb on the PATH; set it to the directory of PostgreSQL's programs",
        ),
    }
}

fn has_program(dir: &Path, program: &str, names: &BTreeMap<String, String>) -> bool {
    dir.join(program).is_file() || names.get(program).is_some_and(|name| dir.join(name).is_file())
}

fn check_programs(bin_dir: &Path, names: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let missing: Vec<&str> =
        REQUIRED_PROGRAMS.into_iter().filter(|name| !has_program(bin_dir, name, names)).collect();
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

fn create(key: &str, dir: &Path) -> anyhow::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| format!("{key}: could not create {}", dir.display()))
}

/// Takes the exclusive lock on an instance. Two agents on one data directory would undo each other's
/// operations.
pub fn lock(run_dir: &Path) -> anyhow::Result<File> {
    let path = run_dir.join(LOCK);
    let open = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let mut file = open.with_context(|| format!("could not open {}", path.display()))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let pid = std::fs::read_to_string(&path).unwrap_or_default();
        bail!(
            "another agent or primacy command is using this data directory: process {} holds {}; stop that agent, or wait \
             for the command",
            pid.trim(),
            path.display()
        );
    }
    // The lock does not depend on the pid, which only identifies the holder.
    let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    Ok(file)
}

/// The process that took the lock last. It may have exited since.
pub fn lock_holder(run_dir: &Path) -> Option<u32> {
    std::fs::read_to_string(run_dir.join(LOCK)).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packaged_programs_match_the_data() {
        let version = |text| Version::parse(text).expect("supported");
        let installed = || ["17", "18"].map(|major| (version(major), PathBuf::from(major))).into();
        assert_eq!(choose_packaged(None, installed()).expect("found"), Path::new("18"));
        assert_eq!(choose_packaged(Some(version("17")), installed()).expect("found"), Path::new("17"));
        let error = choose_packaged(Some(version("16")), installed()).expect_err("absent").to_string();
        assert!(error.contains("PostgreSQL 16, but the installed packages are of 17 and 18"), "{error}");
    }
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
            let refusal = check(Path::new("/new/a b"), None, 5432).expect_err("root owns /").to_string();
            assert!(
                refusal.contains("cannot read and write /:") && refusal.ends_with("'/new/a b'"),
                "{refusal}"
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
        assert!(!dir.join("new").exists());
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn rejects_unusable_paths() {
        let dir = scratch("refused");
        symlink("nowhere", dir.join("dangling")).expect("a link");
        let refusal = |path: &Path| format!("{:#}", resolve(path).expect_err("an invalid path"));
        assert!(refusal(&dir.join("dangling")).contains("dangling symbolic link"));
        assert!(refusal(&dir.join("dangling/")).contains("dangling symbolic link"));
        assert!(refusal(Path::new("/")).contains("cannot be a data directory"));
        assert!(refusal(&dir.join("pg/..")).contains("cannot be a data directory"));
        assert!(refusal(&dir.join("dangling/pg")).contains("dangling symbolic link"));
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn a_configured_run_directory_must_be_private_short_and_hold_the_state() {
        let dir = scratch("configured");
        let data = dir.join("pg");
        let run = dir.join("link/run");
        let refusal = |run: &Path| check(&data, Some(run), 5432).expect_err("a refusal").to_string();
        assert!(refusal(&dir.join("r".repeat(99))).contains("too long for PostgreSQL's socket"));
        assert!(refusal(&dir.join("real")).contains("chmod 0700"));
        let default = claim(&data, None).expect("the default").run_dir;
        std::fs::write(default.join(names::IDENTITY), "{}").expect("a state file");
        assert!(refusal(&run).contains("move that directory to"));
        std::fs::rename(default, &run).expect("moved");
        assert_eq!(claim(&data, Some(&run)).expect("the configured one").run_dir, dir.join("real/run"));
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn requires_all_programs() {
        let dir = scratch("programs");
        let create = |name: &str| std::fs::write(dir.join(name), "").expect("a program");
        REQUIRED_PROGRAMS.into_iter().filter(|name| !["pg_rewind", "psql"].contains(name)).for_each(create);
        let refusal = check_programs(&dir, &BTreeMap::new()).expect_err("two are missing").to_string();
        assert!(refusal.starts_with("postgresql.bin_dir: no pg_rewind, psql in "), "{refusal}");
        ["pg_rewind", "psql"].into_iter().for_each(create);
        check_programs(&dir, &BTreeMap::new()).expect("all are there");
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn lock_covers_all_spellings_of_a_path() {
        let dir = scratch("lock");
        let held = |name: &str| claim(&dir.join(name), None).map(|claim| claim.lock);
        let first = held("real/pg").expect("the lock is free");
        assert!(held("link/pg/").expect_err("the first one holds it").to_string().contains("another agent"));
        drop(first);
        held("link/pg/").expect("the lock is free again");
        std::fs::remove_dir_all(dir).expect("the scratch folder");
    }
}
