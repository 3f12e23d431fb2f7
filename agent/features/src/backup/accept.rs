//! The checks and preparations before a copy replaces the cluster's data, and the end of the WAL that it
//! replaces.

use super::copy::{Copy, Origin, PORT};
use super::member::NOT_SET_UP;
use super::pgbackrest::PgBackRest;
use anyhow::{Context as _, bail, ensure};
use primacy_core::instance::Data;
use primacy_core::policy::procedure::check_copy;
use primacy_core::policy::reclone_space::Consent;
use primacy_core::store::View;
use primacy_core::{DataDirId, Position};
use primacy_instance::convert;
use primacy_member::host::tasks::try_blocking;
use primacy_member::settings::Settings;
use primacy_os::{random, text_files};
use primacy_postgres::{AcceptedCopy, Bytes, DataDirState, Instant, Postgres, programs, segment_name};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time limit for setting the passwords, and for reading the control file.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// A finished copy that is to become the cluster's data.
pub struct Accepted {
    copy: Copy,
    pub origin: Origin,
}

impl Accepted {
    /// # Errors
    /// If this host has no such copy.
    pub fn open(settings: &Settings, name: &str) -> anyhow::Result<Accepted> {
        let copy = Copy::open(settings, name)?;
        let origin = copy.description.origin.clone().filter(|_| copy.data().join("PG_VERSION").exists());
        let origin = origin
            .with_context(|| format!("copy {name} is incomplete; discard it, and restore another one"))?;
        Ok(Accepted { copy, origin })
    }

    /// The size of a clone of it. This blocks.
    pub fn bytes(&self) -> u64 {
        size_without_wal(&self.copy.data())
    }

    /// Checks that it can take the place of this member's data. `bytes` is its size, or 0 to leave the space
    /// unchecked. This blocks.
    ///
    /// # Errors
    /// The reason and the remedy.
    pub fn check(&self, settings: &Settings, view: &View, bytes: u64) -> anyhow::Result<()> {
        let Origin { system, timeline, fork, tablespaces, .. } = &self.origin;
        let position = primacy_postgres::Position { timeline: *timeline, lsn: fork.lsn.0 };
        check_copy(view, &convert::data(*system, position, &BTreeMap::new())).map_err(anyhow::Error::msg)?;
        let data_dir = settings.postgres.data_dir.as_path();
        let mut destinations = vec![data_dir];
        for place in tablespaces.values() {
            destinations.push(check_tablespace(data_dir, place)?);
        }
        // The old data stays, and the copy is only renamed if it is on the same volume.
        destinations.retain(|to| device(to) != device(&self.copy.dir));
        if destinations.contains(&data_dir) {
            require_space(&destinations, bytes)?;
        }
        Ok(())
    }

    /// Gives the copy the present passwords, shuts it down cleanly, and chooses the ID of its data directory.
    pub(crate) async fn prepare(&self, member: &Postgres) -> anyhow::Result<()> {
        // The server may have crashed with its host, or be shutting down for an earlier attempt.
        self.copy.shut_down().await?;
        // The control file records these limits, and the member would start with them if they exceeded its
        // own.
        let limits = ["--max_connections=10", "--max_locks_per_transaction=10"];
        let mut server =
            self.copy.start(&programs::path(&member.current_settings().bin_dir, "postgres"), &limits)?;
        while !self.copy.is_ready_as(server.id()) {
            ensure!(
                server.try_wait()?.is_none(),
                "the copy does not start; see {}",
                self.copy.log_path().display()
            );
            sleep(POLL_INTERVAL).await;
        }
        // Without the replication password no standby could connect, and in strict mode no primary would be
        // activated.
        let roles = self.handle(member).prepare_roles(Instant::now() + STEP_TIMEOUT).await;
        roles.context("could not set the present passwords in the copy")?;
        self.copy.shut_down().await?;
        server.wait().await?;
        let id = match self.data_dir() {
            Some(DataDirId(known)) => known,
            None => random::nonzero_u64()?,
        };
        AcceptedCopy::new(id, self.origin.tablespaces.clone()).save(&self.copy.dir).await?;
        Ok(())
    }

    /// The ID that the copy has got for its acceptance, if any.
    pub fn data_dir(&self) -> Option<DataDirId> {
        AcceptedCopy::load(&self.copy.dir).map(|it| DataDirId(it.id))
    }

    /// The prepared data, and its ID.
    pub(crate) async fn inspect(&self, member: &Postgres) -> anyhow::Result<(Data, DataDirId)> {
        let state = self.handle(member).inspect(Instant::now() + STEP_TIMEOUT).await?;
        match (state, self.data_dir()) {
            (DataDirState::Present(found), Some(id))
                if found.clean && found.position.timeline == self.origin.timeline =>
            {
                Ok((convert::data(found.system_id, found.position, &found.forks), id))
            }
            _ => bail!("the copy was started or changed after its shutdown"),
        }
    }

    fn handle(&self, member: &Postgres) -> Postgres {
        let data_dir = self.copy.data();
        let run_dir = self.copy.description.socket.clone();
        let settings = primacy_postgres::Settings {
            data_dir,
            run_dir,
            port: PORT,
            ..Clone::clone(&*member.current_settings())
        };
        Postgres::new(settings)
    }
}

fn size_without_wal(dir: &Path) -> u64 {
    let mut bytes = 0;
    for entry in text_files::list(dir).unwrap_or_default() {
        let Ok(found) = entry.metadata() else { continue };
        let is_counted_dir = found.is_dir() && !entry.ends_with("pg_wal");
        bytes += if is_counted_dir { size_without_wal(&entry) } else { found.len() };
    }
    bytes
}

/// Checks that a tablespace of the copy can be moved to `place`, and returns the location that contains it.
/// The quarantine of `data_dir` vacates the places of its own tablespaces.
fn check_tablespace<'a>(data_dir: &Path, place: &'a Path) -> anyhow::Result<&'a Path> {
    let location = place.parent().unwrap_or(place);
    let resolved = location.canonicalize().ok();
    let links = text_files::list(&data_dir.join("pg_tblspc")).unwrap_or_default();
    let is_live = resolved.is_some() && links.iter().any(|link| link.canonicalize().ok() == resolved);
    ensure!(
        is_live || !place.exists(),
        "a tablespace of the copy belongs at {}, which is in use; move that away",
        place.display()
    );
    let is_writable =
        existing(location).is_some_and(|dir| rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok());
    ensure!(
        is_writable,
        "a tablespace of the copy belongs in {}; create that directory for the agent's user",
        location.display()
    );
    Ok(location)
}

/// The path itself, or its nearest ancestor that exists.
fn existing(path: &Path) -> Option<&Path> {
    path.ancestors().find(|dir| dir.exists())
}

fn device(path: &Path) -> Option<u64> {
    Some(existing(path)?.metadata().ok()?.dev())
}

/// Checks that a clone of `bytes` fits beside this member's data, unless its settings make room for one. This
/// blocks.
pub(crate) fn check_space(settings: &Settings, bytes: u64) -> anyhow::Result<()> {
    let postgres = &settings.postgres;
    if postgres.aside_dir.is_some() || postgres.delete_for_space == Consent::Always {
        return Ok(());
    }
    let links = text_files::list(&postgres.data_dir.join("pg_tblspc")).unwrap_or_default();
    let mut places = vec![postgres.data_dir.as_path()];
    places.extend(links.iter().map(PathBuf::as_path));
    require_space(&places, bytes)
}

/// Fails unless the volumes of `places` together have `bytes` free.
fn require_space(places: &[&Path], bytes: u64) -> anyhow::Result<()> {
    let mut free_by_volume = BTreeMap::new();
    for place in places.iter().filter_map(|place| existing(place)) {
        if let Ok(volume) = rustix::fs::statvfs(place)
            && let Some(device) = device(place)
        {
            free_by_volume.insert(device, volume.f_bavail * volume.f_frsize);
        }
    }
    let free: u64 = free_by_volume.values().sum();
    ensure!(
        free >= bytes,
        "too little space at {}: {} are free, but the restored data needs {} beside the old data. Free some \
         space, or pass --no-space-check; a standby then waits for `primacy reinit --delete-old-data`",
        places[0].display(),
        Bytes(free),
        Bytes(bytes)
    );
    Ok(())
}

/// Archives the segments of the replaced timeline up to `end` that the archive lacks, including the last,
/// incomplete one. That must not happen before the switch: after an abort, a member with more of that segment
/// could lead, and the archive would keep the shorter one.
pub(crate) async fn archive_remaining_wal(
    settings: &Settings,
    postgres: &Postgres,
    end: Position,
) -> anyhow::Result<()> {
    let tool = PgBackRest::of_member(settings, settings.backup.clone().context(NOT_SET_UP)?);
    let stanza = tool.stanza().await?.with_context(|| format!("there is no {}", tool.backup.location()))?;
    let archive = tool.archive(&stanza).await?;
    let timeline = end.epoch.0;
    let size = archive.segment_size;
    let last = end.lsn.0.saturating_sub(1) / size;
    let missing = (0..=last).rev().take_while(|number| !archive.segments.contains_key(&(timeline, *number)));
    let scratch = tempfile::Builder::new()
        .prefix("remaining-wal")
        .tempdir_in(postgres.current_settings().run_dir.clone())?;
    for number in missing {
        let name = segment_name(timeline, number * size, size);
        let path = scratch.path().join(&name);
        let own = postgres.clone();
        let to = path.clone();
        if !try_blocking(move || fetch(&own, &to)).await? {
            // Earlier segments belong to the parent timeline, or this member has recycled them.
            ensure!(number < last, "segment {name} was not found");
            break;
        }
        let mut push = tool.command(&["archive-push", "--no-archive-async", "--reset-pg1-path"]);
        push.arg(&path);
        tool.output(push).await?;
        std::fs::remove_file(path)?;
    }
    Ok(())
}

/// Copies the segment with the name of `to` from the replaced data directory, which the node may be moving
/// into quarantine.
fn fetch(postgres: &Postgres, to: &Path) -> anyhow::Result<bool> {
    let name = to.file_name().unwrap_or_default();
    for _ in 0..20 {
        let mut places = vec![postgres.current_settings().data_dir.clone()];
        places.extend(postgres.quarantined_dirs()?.pop().map(|newest| newest.path));
        for dir in places {
            if let Ok(mut segment) = std::fs::File::open(dir.join("pg_wal").join(name)) {
                std::io::copy(&mut segment, &mut std::fs::File::create(to)?)?;
                return Ok(true);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}
