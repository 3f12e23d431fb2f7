//! The directories and servers of restored copies.

use super::copy_settings::{self, CONFIGURATION, ISOLATION};
use super::process;
use anyhow::{Context as _, ensure};
use primacy_member::host::account::create_all;
use primacy_member::host::directories;
use primacy_member::settings::Settings;
use primacy_os::format;
use primacy_os::proc;
use primacy_os::text_files;
use primacy_postgres::{Bytes, layout, names, quoted};
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The port in the name of a copy's socket.
pub const PORT: u16 = 5432;

const ACCESS: [&str; 2] = ["pg_hba.conf", "pg_ident.conf"];
const DESCRIPTION: &str = "copy.json";
/// The longest directory that leaves room for the name of the socket.
const SOCKET_DIR_MAX: usize = 92;
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const MB: u64 = 1 << 20;

/// The contents of a copy's `copy.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    /// The name of its entry in `DATA_DIR.copies`.
    pub name: String,
    /// When it was begun, in seconds since 1970.
    pub created: i64,
    /// Its recovery target; empty for a verification.
    pub target: String,
    /// The directory of its socket.
    pub socket: PathBuf,
    /// Set once a copy that is kept has reached its target.
    pub origin: Option<Origin>,
}

/// Where a copy leaves the history of its cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// The system identifier.
    pub system: u64,
    /// The timeline that the copy has begun.
    pub timeline: u32,
    /// The switch point of that timeline.
    pub fork: primacy_core::Position,
    /// The time of its last commit, if that was after the start of the backup.
    pub last_commit: Option<String>,
    /// For the OID of each tablespace, the directory that the cluster has for it in its location.
    pub tablespaces: BTreeMap<String, PathBuf>,
}

/// A copy that is being prepared. Dropping it discards it.
pub struct Copy {
    pub description: Description,
    /// The entry in `DATA_DIR.copies`, which is a link if the copy is elsewhere.
    entry: PathBuf,
    pub(super) dir: PathBuf,
    /// Held while the copy is being prepared. It hides the copy from [`list`], and makes a drop delete it.
    lock: Option<File>,
}

fn parent(settings: &Settings) -> PathBuf {
    let data_dir = &settings.postgres.data_dir;
    layout::side_path(
        &directories::resolve(data_dir).unwrap_or_else(|_| data_dir.clone()),
        names::COPIES_SUFFIX,
    )
}

fn describe(entry: &Path) -> Description {
    let saved = fs::read(entry.join(DESCRIPTION)).ok().and_then(|json| format::decode(&json).ok());
    Description {
        name: entry.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        ..saved.unwrap_or_default()
    }
}

/// The copies on this host on which no command is working. This blocks.
///
/// # Errors
/// If their directory cannot be read.
pub fn list(settings: &Settings) -> std::io::Result<Vec<Description>> {
    let mut entries = text_files::list(&parent(settings))?;
    entries.retain(|entry| File::open(entry).map_or(true, |dir| dir.try_lock_shared().is_ok()));
    entries.sort();
    Ok(entries.iter().map(|entry| describe(entry)).collect())
}

/// Stops and deletes a copy. This blocks.
///
/// # Errors
/// If there is no such copy, or it cannot be stopped or deleted.
pub fn discard(settings: &Settings, name: &str) -> anyhow::Result<()> {
    remove(&entry(settings, name)?)
}

fn entry(settings: &Settings, name: &str) -> anyhow::Result<PathBuf> {
    let names: Vec<_> = list(settings)?.into_iter().map(|copy| copy.name).collect();
    let others = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    ensure!(
        names.iter().any(|it| it == name),
        "{} has no finished copy named {name:?}; it has {others}",
        settings.name
    );
    Ok(parent(settings).join(name))
}

fn remove(entry: &Path) -> anyhow::Result<()> {
    if let Some(dir) = text_files::if_exists(entry.canonicalize())? {
        let data = dir.join("data");
        let socket = describe(entry).socket;
        // A link must lead to a directory that was created for this copy.
        ensure!(
            !entry.is_symlink() || dir.join(DESCRIPTION).exists(),
            "{} is not a copy; delete the link {}",
            dir.display(),
            entry.display()
        );
        stop(&data)?;
        text_files::if_exists(fs::set_permissions(data.join("pg_tblspc"), Permissions::from_mode(0o700)))?;
        // The description is deleted after the data, so that an interrupted deletion can be repeated.
        for path in text_files::list(&dir)? {
            if path.is_dir() {
                delete_dir(&path)?;
            }
        }
        delete_dir(&dir)?;
        // Release 0.3.0 could create a separate directory, which is empty now.
        let _ = fs::remove_dir(socket);
    }
    text_files::if_exists(fs::remove_file(entry))?;
    Ok(())
}

fn delete_dir(dir: &Path) -> anyhow::Result<()> {
    fs::remove_dir_all(dir).with_context(|| format!("could not delete {}", dir.display()))
}

/// The first name from `now` on that no entry of `parent` has.
fn unused_name(parent: &Path, now: jiff::Timestamp) -> anyhow::Result<String> {
    for later in 0..100 {
        let name = (now + jiff::SignedDuration::from_secs(later)).strftime("%Y%m%d-%H%M%S").to_string();
        if parent.join(&name).symlink_metadata().is_err() {
            return Ok(name);
        }
    }
    anyhow::bail!("{} has no unused name for another copy; discard some", parent.display())
}

/// Creates a directory that must not exist, and returns its absolute path.
fn create_private(dir: &Path) -> anyhow::Result<PathBuf> {
    let created = fs::DirBuilder::new().mode(0o700).create(dir).and_then(|()| dir.canonicalize());
    let user = rustix::process::geteuid().as_raw();
    created.with_context(|| format!("could not create {} as user {user}", dir.display()))
}

fn save_description(dir: &Path, description: &Description) -> anyhow::Result<()> {
    let json = String::from_utf8(format::encode(description)?)?;
    text_files::replace(&dir.join(DESCRIPTION), &json, text_files::PRIVATE)
}

fn pid_file_line(data: &Path, index: usize) -> Option<String> {
    Some(fs::read_to_string(data.join("postmaster.pid")).ok()?.lines().nth(index)?.trim().to_owned())
}

/// Whether libpq can reach a socket in `dir`.
fn is_socket_dir(dir: &Path) -> bool {
    dir.to_str().is_some_and(|dir| dir.len() <= SOCKET_DIR_MAX && !dir.contains(','))
}

/// The postmaster that runs on `data`.
fn postmaster(data: &Path) -> Option<Pid> {
    let pid = Pid::from_raw(pid_file_line(data, 0)?.parse().ok().filter(|pid| *pid > 1)?)?;
    is_in(pid, data).then_some(pid)
}

/// The process ID may have been reused.
fn is_in(pid: Pid, data: &Path) -> bool {
    proc::working_dir(pid.as_raw_pid().unsigned_abs()).is_some_and(|cwd| cwd == data)
}

fn stop(data: &Path) -> anyhow::Result<()> {
    let Some(pid) = postmaster(data) else { return Ok(()) };
    let began = Instant::now();
    rustix::process::kill_process(pid, Signal::QUIT)?;
    while is_in(pid, data) {
        ensure!(began.elapsed() < STOP_TIMEOUT, "the server in {} does not stop", data.display());
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// An error that says nothing about the backups.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotPossibleHere(pub(super) String);

/// The free space that a copy must leave on its volume.
pub(super) struct Space {
    dir: PathBuf,
    floor: u64,
}

impl Space {
    /// Fails unless `bytes` more fit.
    pub(super) fn check(&self, bytes: u64) -> anyhow::Result<()> {
        let volume = rustix::fs::statvfs(&self.dir)?;
        let free = volume.f_bavail * volume.f_frsize;
        let shortage = || {
            NotPossibleHere(format!(
                "too little space in {}: {} are free, but the copy needs {} more and must leave {}. Choose \
                 another volume with --dir, or another member",
                self.dir.parent().unwrap_or(&self.dir).display(),
                Bytes(free),
                Bytes(bytes),
                Bytes(self.floor)
            ))
        };
        ensure!(free >= bytes + self.floor, shortage());
        Ok(())
    }
}

impl Copy {
    /// Creates an empty copy, in `place` if that is given. `target` is empty for a verification.
    pub(super) fn create(settings: &Settings, place: Option<&Path>, target: String) -> anyhow::Result<Copy> {
        let parent = parent(settings);
        create_all(&parent, 0o700).with_context(|| format!("could not create {}", parent.display()))?;
        let now = jiff::Timestamp::now();
        let name = unused_name(&parent, now)?;
        let entry = parent.join(&name);
        let dir = match place {
            Some(place) => create_private(&place.join(format!("primacy-copy-{name}")))?,
            None => create_private(&entry)?,
        };
        let lock = File::open(&dir)?;
        lock.lock()?;
        let socket = if is_socket_dir(&dir) { dir.clone() } else { entry.clone() };
        let description = Description { name, created: now.as_second(), target, socket, origin: None };
        save_description(&dir, &description)?;
        if place.is_some() {
            std::os::unix::fs::symlink(&dir, &entry)?;
        }
        Ok(Copy { description, entry, dir, lock: Some(lock) })
    }

    /// A finished copy. Dropping it leaves it in place.
    pub(super) fn open(settings: &Settings, name: &str) -> anyhow::Result<Copy> {
        let entry = entry(settings, name)?;
        let dir = entry.canonicalize().with_context(|| format!("could not open copy {name}"))?;
        Ok(Copy { description: describe(&entry), entry, dir, lock: None })
    }

    /// Leaves the copy and its server in place.
    pub(super) fn keep(mut self, origin: Origin) -> anyhow::Result<Description> {
        self.description.origin = Some(origin);
        save_description(&self.dir, &self.description)?;
        // During the recovery, this would have kept all restored WAL.
        let path = self.data().join("postgresql.conf");
        fs::write(&path, text_files::read(&path)? + "wal_keep_size = 1TB\n")?;
        if let Some(pid) = postmaster(&self.data()) {
            rustix::process::kill_process(pid, Signal::HUP)?;
        }
        self.lock = None;
        Ok(Description { socket: self.socket_dir(), ..self.description.clone() })
    }

    /// The directory at which clients reach the running server. If no lasting name is usable, it leads
    /// through the postmaster.
    pub(super) fn socket_dir(&self) -> PathBuf {
        let lasting = &self.description.socket;
        match postmaster(&self.data()).filter(|_| !is_socket_dir(lasting)) {
            Some(pid) => format!("/proc/{}/cwd/..", pid.as_raw_pid()).into(),
            None => lasting.clone(),
        }
    }

    /// Ends the sessions, and waits for a clean shutdown.
    pub(super) async fn shut_down(&self) -> anyhow::Result<()> {
        let Some(pid) = postmaster(&self.data()) else { return Ok(()) };
        rustix::process::kill_process(pid, Signal::INT)?;
        while is_in(pid, &self.data()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    pub(super) fn is_for_verification(&self) -> bool {
        self.description.target.is_empty()
    }

    pub(super) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub(super) fn log_path(&self) -> PathBuf {
        self.dir.join(names::SERVER_LOG)
    }

    /// The limit for a copy of `bytes`. On a volume of the member, it leaves the reserve and room for WAL. A
    /// leader also switches over if its volume would be full in 15 s at the present rate.
    pub(super) fn space(&self, settings: &Settings, is_leader: bool, bytes: u64) -> anyhow::Result<Space> {
        let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
        let data_dir = &settings.postgres.data_dir;
        let mut live = vec![data_dir.clone(), data_dir.join("pg_wal")];
        live.extend(settings.store.managed.as_ref().map(|etcd| etcd.data_dir.clone()));
        live.extend(text_files::list(&data_dir.join("pg_tblspc")).unwrap_or_default());
        let mut floor = 64 * MB;
        if live.iter().any(|path| device(path) == device(&self.dir)) {
            let volume = rustix::fs::statvfs(&self.dir)?;
            floor += settings.postgres.disk_reserve + (volume.f_blocks * volume.f_frsize / 4).min(1_024 * MB);
            floor += if is_leader { 16 * bytes.min(512 * MB) } else { 0 };
        }
        Ok(Space { dir: self.dir.clone(), floor })
    }

    /// Replaces the configuration of the restored files, which would include the files of the running member.
    pub(super) fn configure(
        &self,
        settings: &Settings,
        recovery: &BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        let data = self.data();
        let links = self.data().join("pg_tblspc");
        for link in text_files::list(&links)? {
            ensure!(link.canonicalize()?.starts_with(&self.dir), "{} leads out of the copy", link.display());
        }
        // Replaying CREATE TABLESPACE would link the location of the running member. This makes it fail
        // instead.
        fs::set_permissions(&links, Permissions::from_mode(0o500))?;
        let inherited = copy_settings::inherited(settings, &data);
        for name in CONFIGURATION.iter().chain(&ACCESS) {
            let original = self.dir.join(format!("{}{name}", names::ORIGINAL_PREFIX));
            text_files::if_exists(fs::rename(data.join(name), original))?;
        }
        let mut text = String::new();
        for (name, value) in inherited.iter().chain(recovery) {
            text += &format!("{name} = {}\n", quoted(value));
        }
        text += &format!("port = {}\n", quoted(&PORT.to_string()));
        text += &format!("cluster_name = {}\n", quoted(&format!("copy-{}", self.description.name)));
        fs::write(data.join("postgresql.conf"), text + ISOLATION)?;
        // Only the agent's user can enter the directory of the socket.
        fs::write(data.join("pg_hba.conf"), "local all all trust\n")?;
        fs::write(data.join("pg_ident.conf"), "")?;
        fs::write(data.join("recovery.signal"), "")?;
        text_files::if_exists(fs::remove_file(data.join(names::STANDBY_SIGNAL)))?;
        Ok(())
    }

    /// Removes the empty directory that the failed replay of `CREATE TABLESPACE` has made in `location`,
    /// where it would keep the running member from creating a tablespace.
    pub(super) fn clean_location(&self, settings: &Settings, location: &Path) {
        let live = text_files::list(&settings.postgres.data_dir.join("pg_tblspc")).unwrap_or_default();
        if live.iter().any(|link| link.canonicalize().ok() == location.canonicalize().ok()) {
            return;
        }
        let is_new = |dir: &PathBuf| {
            dir.symlink_metadata().is_ok_and(|found| found.mtime() >= self.description.created)
        };
        let is_for_version =
            |dir: &PathBuf| dir.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"PG_"));
        for dir in
            text_files::list(location).unwrap_or_default().into_iter().filter(is_for_version).filter(is_new)
        {
            // This fails unless it is empty.
            let _ = fs::remove_dir(dir);
        }
    }

    /// Starts the server. That of a verification ends with the calling thread.
    pub(super) fn start(&self, postgres: &Path, options: &[&str]) -> anyhow::Result<tokio::process::Child> {
        let log = File::create(self.log_path())?;
        let farewell = self.is_for_verification().then_some(Signal::QUIT);
        let server = process::command(postgres, farewell)
            .arg("-D")
            .arg(self.data())
            .args(options)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        let server = server.with_context(|| format!("could not run {}", postgres.display()))?;
        // When memory runs out, the kernel should end the copy before the running member.
        let _ = fs::write(format!("/proc/{}/oom_score_adj", server.id().unwrap_or_default()), "1000");
        Ok(server)
    }

    /// Whether the server with this process ID has ended its recovery.
    pub(super) fn is_ready_as(&self, pid: Option<u32>) -> bool {
        pid_file_line(&self.data(), 0) == pid.map(|pid| pid.to_string())
            && pid_file_line(&self.data(), 7).as_deref() == Some("ready")
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        // What remains after a failure is listed by `primacy doctor`.
        if self.lock.is_some() {
            let _ = remove(&self.entry);
        }
    }
}
