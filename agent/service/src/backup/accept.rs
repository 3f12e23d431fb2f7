//! The checks and preparations before a copy replaces the cluster's data, and the end of the WAL that it replaces.

use super::copy::{Copy, Origin, PORT};
use super::member::NOT_SET_UP;
use super::pgbackrest::PgBackRest;
use crate::config::Settings;
use crate::host::tasks::blocking;
use crate::host::{files, random};
use crate::instance::convert;
use anyhow::{Context as _, bail, ensure};
use primacy_core::instance::Data;
use primacy_core::policy::procedure::check_copy;
use primacy_core::policy::reclone_space::Consent;
use primacy_core::store::View;
use primacy_core::{DataDirId, Position};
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
        fn size(path: &Path) -> u64 {
            let entries = files::list(path).unwrap_or_default();
            let of = |entry: &PathBuf| match entry.metadata() {
                Ok(found) if found.is_dir() && !entry.ends_with("pg_wal") => size(entry),
                found => found.map_or(0, |found| found.len()),
            };
            entries.iter().map(of).sum()
        }
        size(&self.copy.data())
    }

    /// Checks that it can take the place of this member's data. `bytes` is its size, or 0 to leave the space unchecked. This blocks.
    ///
    /// # Errors
    /// The reason and the remedy.
    pub fn check(&self, settings: &Settings, view: &View, bytes: u64) -> anyhow::Result<()> {
        let Origin { system, timeline, fork, tablespaces, .. } = &self.origin;
        let position = primacy_postgres::Position { timeline: *timeline, lsn: fork.lsn.0 };
        check_copy(view, &convert::data(*system, position, &BTreeMap::new())).map_err(anyhow::Error::msg)?;
        let live = files::list(&settings.postgres.data_dir.join("pg_tblspc")).unwrap_or_default();
        let mut moves = vec![settings.postgres.data_dir.as_path()];
        for place in tablespaces.values() {
            let location = place.parent().unwrap_or(place);
            let is_live = live.iter().any(|link| {
                link.canonicalize().is_ok_and(|it| location.canonicalize().is_ok_and(|own| it == own))
            });
            ensure!(
                is_live || !place.exists(),
                "a tablespace of the copy belongs at {}, which is in use; move that away",
                place.display()
            );
            let is_writable = existing(location)
                .is_some_and(|dir| rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok());
            ensure!(
                is_writable,
                "a tablespace of the copy belongs in {}; create that directory for the agent's user",
                location.display()
            );
            moves.push(location);
        }
        // The old data stays, and the copy is only renamed if it is on the same volume.
        moves.retain(|to| device(to) != device(&self.copy.dir));
        if moves.contains(&settings.postgres.data_dir.as_path()) {
            require_space(&moves, bytes)
        } else {
            Ok(())
        }
    }

    /// Gives the copy the present passwords, shuts it down cleanly, and chooses the ID of its data directory.
    pub(crate) async fn prepare(&self, member: &Postgres) -> anyhow::Result<()> {
        // The server may have crashed with its host, or be shutting down for an earlier attempt.
        self.copy.shut_down().await?;
        // The control file records these limits, and the member would start with them if they exceeded its own.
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
        // Without the replication password no standby could connect, and in strict mode no primary would be activated.
        let roles = self.handle(member).prepare_roles(Instant::now() + STEP_TIMEOUT).await;
        roles.context("could not set the present passwords in the copy")?;
        self.copy.shut_down().await?;
        server.wait().await?;
        let data_dir = self.data_dir().map_or_else(random::nonzero_u64, |known| Ok(known.0))?;
        Ok(AcceptedCopy::new(data_dir, self.origin.tablespaces.clone()).save(&self.copy.dir).await?)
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
        let (data_dir, run_dir) = (self.copy.data(), self.copy.description.socket.clone());
        let settings = primacy_postgres::Settings {
            data_dir,
            run_dir,
            port: PORT,
            ..Clone::clone(&*member.current_settings())
        };
        Postgres::with_options(settings, member.options().clone())
    }
}

fn existing(path: &Path) -> Option<&Path> {
    path.ancestors().find(|dir| dir.exists())
}

fn device(path: &Path) -> Option<u64> {
    Some(existing(path)?.metadata().ok()?.dev())
}

/// Checks that a clone of `bytes` fits beside this member's data, unless its settings make room for one. This blocks.
pub(crate) fn check_space(settings: &Settings, bytes: u64) -> anyhow::Result<()> {
    let postgres = &settings.postgres;
    if postgres.aside_dir.is_some() || postgres.delete_for_space == Consent::Always {
        return Ok(());
    }
    let links = files::list(&postgres.data_dir.join("pg_tblspc")).unwrap_or_default();
    require_space(
        &[&postgres.data_dir].into_iter().chain(&links).map(PathBuf::as_path).collect::<Vec<_>>(),
        bytes,
    )
}

/// Fails unless the volumes of `places` together have `bytes` free.
fn require_space(places: &[&Path], bytes: u64) -> anyhow::Result<()> {
    let free_at = |place: &&Path| {
        let volume = rustix::fs::statvfs(existing(place)?).ok()?;
        Some((device(place)?, volume.f_bavail * volume.f_frsize))
    };
    let free: u64 = places.iter().filter_map(free_at).collect::<BTreeMap<_, _>>().values().sum();
    ensure!(
        free >= bytes,
        "too little space at {}: {} are free, but the restored data needs {} beside the old data. Free some space, or pass \
         --no-space-check; a standby then waits for `primacy reinit --delete-old-data`",
        places[0].display(),
        Bytes(free),
        Bytes(bytes)
    );
    Ok(())
}

/// Archives the segments of the replaced timeline up to `end` that the archive lacks, including the last, incomplete one. That must not
/// happen before the switch: after an abort, a member with more of that segment could lead, and the archive would keep the shorter one.
pub(crate) async fn archive_remaining_wal(
    settings: &Settings,
    postgres: &Postgres,
    end: Position,
) -> anyhow::Result<()> {
    let tool = PgBackRest::of_member(settings, settings.backup().context(NOT_SET_UP)?);
    let stanza = tool.stanza().await?.with_context(|| format!("there is no {}", tool.backup.location()))?;
    let archive = tool.archive(&stanza).await?;
    let (timeline, size) = (end.epoch.0, archive.segment_size);
    let last = end.lsn.0.saturating_sub(1) / size;
    let missing = (0..=last).rev().take_while(|number| !archive.segments.contains_key(&(timeline, *number)));
    let scratch = tempfile::Builder::new()
        .prefix("remaining-wal")
        .tempdir_in(postgres.current_settings().run_dir.clone())?;
    for number in missing {
        let name = segment_name(timeline, number * size, size);
        let (postgres, to) = (postgres.clone(), scratch.path().join(&name));
        let fetched = blocking(move || fetch(&postgres, &to).map(|found| found.then_some(to))).await;
        let Some(path) = fetched.map_err(anyhow::Error::msg)? else {
            // Earlier segments belong to the parent timeline, or this member has recycled them.
            ensure!(number < last, "segment {name} was not found");
            break;
        };
        let mut push = tool.command(&["archive-push", "--no-archive-async", "--reset-pg1-path"]);
        push.arg(&path);
        tool.output(push).await?;
        std::fs::remove_file(path)?;
    }
    Ok(())
}

/// Copies the segment with the name of `to` from the replaced data directory, which the node may be moving into quarantine.
fn fetch(postgres: &Postgres, to: &Path) -> anyhow::Result<bool> {
    for _ in 0..20 {
        let quarantined = postgres.quarantined_dirs()?.pop().map(|dir| dir.path);
        let live = postgres.current_settings().data_dir.clone();
        let places = [live].into_iter().chain(quarantined);
        let mut segments = places.map(|dir| dir.join("pg_wal").join(to.file_name().unwrap_or_default()));
        if let Some(mut segment) = segments.find_map(|path| std::fs::File::open(path).ok()) {
            std::io::copy(&mut segment, &mut std::fs::File::create(to)?)?;
            return Ok(true);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}
