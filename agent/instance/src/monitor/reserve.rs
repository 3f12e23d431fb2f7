//! Measures the member's volumes, and allocates or frees the reserve on each. It has its own thread, because storage can hang.
//!
//! A reserve is an open file without a name, so no backup, clone or rewind sees it, and it ends with the agent.

use crate::context::Context;
use primacy_core::Span;
use primacy_core::instance::Instance;
use primacy_core::policy::disk_space::{Gauge, Level};
use primacy_member::host::clock::{duration, now};
use primacy_member::status::disk::DiskStatus;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, statvfs};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The space that is allocated beyond the end of etcd's database. etcd does the same for its log.
const ETCD_GROWTH_BYTES: u64 = 16 << 20;

/// The state that the thread shares with the event loop, besides the member's status.
#[derive(Default)]
pub(super) struct Shared {
    /// Notified after each measurement.
    pub measured: Notify,
    /// The data directory is being replaced.
    pub is_recloning: AtomicBool,
    /// What the node was last told.
    pub reported: std::sync::Mutex<primacy_core::Conditions>,
}

/// What a volume holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    /// The data directory or the WAL, or a tablespace beside files of the agent or etcd.
    Database,
    /// Only tablespaces.
    Tablespaces,
    /// Only files of the agent or etcd.
    Agent,
}

#[derive(Default)]
struct Volume {
    gauge: Gauge,
    file: Option<File>,
    allocated: u64,
    has_warned: bool,
}

/// Runs until the agent exits.
pub(super) fn run(ctx: &Context, shared: &Shared) {
    let _permanent = primacy_member::host::tasks::Permanent::here();
    let topic = ctx.status.disk.writer();
    let mut volumes = BTreeMap::<u64, Volume>::new();
    loop {
        let reserve = ctx.settings().postgres.disk_reserve;
        let dirs = directories(ctx);
        volumes.retain(|device, _| dirs.contains_key(device));
        let mut levels = Vec::new();
        let mut spaces = Vec::new();
        let mut low_databases = Vec::new();
        for (device, (dir, contents)) in &dirs {
            let volume = volumes.entry(*device).or_default();
            let Some((free, capacity)) = measure(dir) else { continue };
            let level = volume.gauge.observe(now(), free + volume.occupied(), capacity, reserve);
            levels.extend(
                (*contents == Contents::Database).then(|| (level, dir.clone(), volume.gauge.needed())),
            );
            if *contents == Contents::Tablespaces && level >= Level::Low {
                low_databases.extend(databases_on(&ctx.data_dir, *device));
            }
            spaces.push((volume.gauge.headroom(), capacity));
        }
        let wal = ctx.data_dir.join("pg_wal").metadata().ok().and_then(|found| volumes.get(&found.dev()));
        let wal = wal.map(|volume| volume.gauge.clone()).unwrap_or_default();
        let (level, path, needed) = levels.into_iter().max().unwrap_or_default();
        topic.set(DiskStatus { level, path, needed, space: spaces.into_iter().min(), wal, low_databases });
        shared.measured.notify_one();
        // An open file would keep an operator from unmounting the volume.
        let is_unused = ctx.with_node(|node| node.is_paused() && !node.instance().is_running()) == Some(true);
        let is_recloning = shared.is_recloning.load(Ordering::Relaxed);
        let is_primary =
            ctx.with_node(|node| matches!(node.instance(), Instance::Primary { .. })) == Some(true);
        for (volume, (dir, contents)) in volumes.values_mut().zip(dirs.values()) {
            let wanted = match contents {
                _ if is_unused => 0,
                Contents::Tablespaces => volume.gauge.tablespace_allocation(volume.allocated, is_primary),
                _ => volume.gauge.allocation(volume.allocated, is_recloning),
            };
            if let Err(error) = volume.resize(dir, wanted)
                && reserve > 0
                && !std::mem::replace(&mut volume.has_warned, true)
            {
                tracing::warn!(%error, path = %dir.display(), "could not allocate the disk reserve; other programs can use it up");
            }
        }
        if let Some(etcd) = &ctx.settings().store.managed {
            // The database may not exist yet, and the warning above covers a file system that cannot allocate.
            drop(allocate_ahead(&etcd.data_dir.join("data/member/snap/db")));
        }
        let interval = volumes.values().map(|volume| volume.gauge.interval()).min();
        std::thread::sleep(duration(interval.unwrap_or(Span::secs(1))));
    }
}

/// A directory on each volume, by device, and what the volume holds.
fn directories(ctx: &Context) -> BTreeMap<u64, (PathBuf, Contents)> {
    let settings = ctx.settings();
    let mut dirs =
        vec![(ctx.data_dir.clone(), Contents::Database), (ctx.data_dir.join("pg_wal"), Contents::Database)];
    if settings.postgres.disk_reserve > 0 {
        let tablespaces = ctx.data_dir.join("pg_tblspc").read_dir().into_iter().flatten().flatten();
        dirs.extend(tablespaces.map(|link| (link.path(), Contents::Tablespaces)));
    }
    dirs.push((ctx.run_dir.clone(), Contents::Agent));
    dirs.extend(settings.store.managed.as_ref().map(|etcd| (etcd.data_dir.clone(), Contents::Agent)));
    let mut volumes = BTreeMap::new();
    for (dir, contents) in dirs {
        let Ok(found) = dir.metadata() else { continue };
        let (_, first) = volumes.entry(found.dev()).or_insert((dir, contents));
        if *first != contents {
            *first = Contents::Database;
        }
    }
    volumes
}

/// The databases whose default tablespace is on `device`. Even a connection to one of them can need space, for `pg_internal.init`.
fn databases_on(data_dir: &Path, device: u64) -> Vec<u32> {
    let entries = |dir: PathBuf| dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let dirs = entries(data_dir.join("pg_tblspc")).flat_map(entries).flat_map(entries);
    let has_catalogs =
        |dir: &PathBuf| dir.join("pg_filenode.map").metadata().is_ok_and(|file| file.dev() == device);
    dirs.filter(has_catalogs).filter_map(|dir| dir.file_name()?.to_str()?.parse().ok()).collect()
}

/// The free bytes and the capacity of a volume, for unprivileged users.
fn measure(dir: &Path) -> Option<(u64, u64)> {
    let stats = statvfs(dir).ok().filter(|stats| stats.f_blocks > 0)?;
    let used = stats.f_blocks.saturating_sub(stats.f_bfree);
    Some((stats.f_bavail * stats.f_frsize, (used + stats.f_bavail) * stats.f_frsize))
}

impl Volume {
    /// The space that the reserve really takes. A copy-on-write file system may accept `fallocate` and allocate nothing.
    fn occupied(&self) -> u64 {
        let blocks = self.file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |it| it.blocks());
        self.allocated.min(blocks * 512)
    }

    fn resize(&mut self, dir: &Path, bytes: u64) -> io::Result<()> {
        // Whole megabytes, so that the file does not change with every log line.
        let bytes = bytes >> 20 << 20;
        if bytes == self.allocated {
            return Ok(());
        }
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(rustix::fs::open(dir, flags, Mode::WUSR)?.into()),
        };
        if bytes > self.allocated {
            // A failed call can leave a part allocated.
            fallocate(&*file, FallocateFlags::empty(), 0, bytes)
                .inspect_err(|_| drop(file.set_len(self.allocated)))?;
        } else {
            let free = || measure(dir).map_or(0, |(free, _)| free);
            let expected = free() + (self.allocated - bytes) / 2;
            file.set_len(bytes)?;
            // A journaling file system counts the blocks as free only shortly after its next commit.
            drop(file.sync_all());
            for _ in (0..20).take_while(|_| free() < expected) {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        self.allocated = bytes;
        self.file.take_if(|_| bytes == 0);
        Ok(())
    }
}

/// Allocates the blocks into which a file will grow, without changing its size or contents. No other file can take them.
fn allocate_ahead(path: &Path) -> io::Result<()> {
    let found = path.metadata()?;
    if found.blocks() * 512 < found.len() + ETCD_GROWTH_BYTES / 2 {
        let file = File::options().write(true).open(path)?;
        fallocate(file, FallocateFlags::KEEP_SIZE, 0, found.len() + ETCD_GROWTH_BYTES)?;
    }
    Ok(())
}
