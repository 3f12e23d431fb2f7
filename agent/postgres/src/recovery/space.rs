//! Measures, for each file system, the space that a clone needs and the space that older data directories occupy.

use crate::datadir::external::{links, movable_dirs};
use crate::datadir::manifest::QuarantinedDir;
use crate::datadir::transit::is_vacant;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::PASSFILE;
use crate::settings::Settings;
use crate::settings::Upstream;
use crate::util::dirs::{CancelOnDrop, Usage, usage_in};
use crate::util::layout::is_mount_point;
use primacy_os::spawn_blocking;
use rustix::fs::statvfs;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// The bytes that a base backup would contain, by tablespace location; the empty location is the data directory. It uses
/// only the functions that the rewind role may execute. A backup leaves out temporary files and unlogged tables.
const SIZES_QUERY: &str = "\
WITH RECURSIVE files (location, path, size, isdir) AS (
  SELECT '', name, 0::bigint, true FROM unnest(ARRAY['base', 'global', 'pg_xact', 'pg_multixact']) name
  UNION ALL
  SELECT pg_tablespace_location(oid), 'pg_tblspc/' || oid, 0, true FROM pg_tablespace WHERE oid >= 16384
  UNION ALL
  SELECT location, path || '/' || name, file.size, file.isdir
    FROM (SELECT * FROM files WHERE isdir OFFSET 0) parent, pg_ls_dir(path, true, false) name,
         pg_stat_file(path || '/' || name, true) file
   WHERE name !~ '^(lost.found$|[.]primacy$|pgsql_tmp|t[0-9]+_[0-9])')
SELECT json_object_agg(location, bytes) FROM (
  SELECT location, coalesce(sum(size), 0) AS bytes FROM files
   WHERE regexp_replace(path, '(_fsm|_vm)?([.][0-9]+)?$', '') || '_init'
         NOT IN (SELECT path FROM files WHERE path LIKE '%init')
   GROUP BY 1) sizes";

/// The WAL that a clone of an idle source receives before it streams: two segments of the default size.
const WAL_BYTES: u64 = 32 << 20;

/// A file system that a clone writes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    /// The data directory, tablespace or WAL directory that is on it.
    pub path: PathBuf,
    /// The bytes available to this user.
    pub free: u64,
    /// The estimated bytes that the clone writes to it.
    pub needed: u64,
    device: u64,
}

/// An existing data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopySpace {
    /// `None` for the data directory that is still in place.
    pub quarantined: Option<QuarantinedDir>,
    /// The bytes that it occupies on each of the survey's volumes.
    pub bytes: Vec<u64>,
    /// The size of all its files.
    pub total: u64,
}

/// The result of [`Postgres::survey_space`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceSurvey {
    /// The data directory's volume, followed by the others.
    pub volumes: Vec<VolumeSpace>,
    /// The existing data directories, oldest first.
    pub copies: Vec<CopySpace>,
}

impl SpaceSurvey {
    /// The bytes that are free in the directory `dir` and that the clone does not need; `None` if it does not exist.
    pub fn spare_bytes(&self, dir: &Path) -> Option<u64> {
        let found = VolumeSpace::of(dir).filter(|_| dir.is_dir())?;
        let needed = self.volumes.iter().find(|it| it.device == found.device).map_or(0, |it| it.needed);
        Some(found.free.saturating_sub(needed))
    }

    /// The index of the volume that holds `path`, which is added if it is new.
    fn volume(&mut self, path: &Path) -> Option<usize> {
        let found = VolumeSpace::of(path)?;
        self.volumes.iter().position(|it| it.device == found.device).or_else(|| {
            self.volumes.push(found);
            Some(self.volumes.len() - 1)
        })
    }
}

impl VolumeSpace {
    fn of(path: &Path) -> Option<VolumeSpace> {
        let existing = path.ancestors().find(|path| path.exists())?;
        let stats = statvfs(existing).ok()?;
        let device = existing.metadata().ok()?.dev();
        Some(VolumeSpace { path: path.to_owned(), free: stats.f_bavail * stats.f_frsize, needed: 0, device })
    }

    /// The bytes that are free now.
    pub fn free_now(&self) -> Option<u64> {
        VolumeSpace::of(&self.path).map(|now| now.free)
    }
}

/// One directory of an existing copy.
struct Part {
    path: PathBuf,
    usage: Usage,
    is_wal: bool,
    /// It is a WAL directory whose contents move to the data directory's volume before the clone.
    is_vacated: bool,
}

impl Postgres {
    /// Measures the space for a clone of `source`. Nothing is changed, and the server may be running. If the source does
    /// not tell its size, the newest local copy is the estimate.
    ///
    /// # Errors
    /// If a directory cannot be measured by the deadline.
    pub async fn survey_space(&self, source: &Upstream, deadline: Instant) -> Result<SpaceSurvey, Error> {
        let settings = self.setup();
        if !settings.run_dir.join(PASSFILE).exists() {
            settings.write_passfile()?;
        }
        let halfway = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
        let sizes = settings.query(source, SIZES_QUERY, halfway).await;
        let sizes =
            sizes.inspect_err(|error| tracing::debug!(%error, "could not read the size of the source"));
        let sizes = sizes.ok().and_then(|text| serde_json::from_str(&text).ok());
        let this = self.clone();
        let stop = CancelOnDrop::default();
        let stopped = stop.flag();
        let survey =
            spawn_blocking(move || survey(&this.setup(), sizes, &|| stopped() || Instant::now() >= deadline));
        survey.await.unwrap_or_else(|panic| Err(Error::io("measure the free space")(panic.into())))
    }
}

fn survey(
    settings: &Settings,
    sizes: Option<BTreeMap<PathBuf, u64>>,
    is_cancelled: &impl Fn() -> bool,
) -> Result<SpaceSurvey, Error> {
    let mut survey = SpaceSurvey::default();
    let data_dir = &settings.data_dir;
    survey.volume(data_dir).ok_or_else(|| Error::Unfit(format!("cannot access {}", data_dir.display())))?;
    let mut found: Vec<_> = settings.quarantined().scan()?.dirs.into_iter().map(Some).collect();
    found.extend((!is_vacant(data_dir)?).then_some(None));
    let mut copies = Vec::new();
    for quarantined in found {
        copies.push((parts(settings, quarantined.as_ref(), is_cancelled)?, quarantined));
    }
    let newest: Vec<_> = copies.last().iter().flat_map(|it| &it.0).filter(|part| !part.is_wal).collect();
    let local = || newest.iter().map(|part| (part.path.clone(), part.usage.length)).collect();
    for (location, bytes) in sizes.unwrap_or_else(local) {
        let Some(at) = survey.volume(&data_dir.join(location)) else { continue };
        let device = survey.volumes[at].device;
        let sample = newest.iter().find(|part| part.path.metadata().is_ok_and(|it| it.dev() == device));
        survey.volumes[at].needed += sample.map_or(bytes, |part| part.usage.scale(bytes));
    }
    if let Some(at) = survey.volume(&settings.next_wal_dir()?) {
        survey.volumes[at].needed += WAL_BYTES;
    }
    for (parts, quarantined) in copies {
        let mut bytes = vec![0; survey.volumes.len()];
        for Part { path, usage, is_vacated, .. } in &parts {
            let device = path.metadata().map(|found| found.dev()).ok();
            match survey.volumes.iter().position(|volume| Some(volume.device) == device) {
                Some(at) if *is_vacated && at != 0 => {
                    survey.volumes[at].free += usage.allocated;
                    survey.volumes[0].needed += usage.allocated;
                    bytes[0] += usage.allocated;
                }
                Some(at) => bytes[at] += usage.allocated,
                None => {}
            }
        }
        let total = parts.iter().map(|part| part.usage.length).sum();
        survey.copies.push(CopySpace { quarantined, bytes, total });
    }
    Ok(survey)
}

/// Measures the directories of a quarantined data directory, or of the one in place.
fn parts(
    settings: &Settings,
    quarantined: Option<&QuarantinedDir>,
    is_cancelled: &impl Fn() -> bool,
) -> Result<Vec<Part>, Error> {
    let dir = quarantined.map_or_else(|| settings.data_dir.clone(), |it| it.path.clone());
    let wal = dir.join("pg_wal");
    let is_vacated = match quarantined {
        Some(quarantined) => settings.quarantined().occupied_wal_dir(quarantined)?.is_some(),
        None => {
            let is_renamed = movable_dirs(&dir)?.iter().any(|(link, _)| link == Path::new("pg_wal"));
            is_mount_point(&wal) || wal.is_symlink() && !is_renamed
        }
    };
    let tablespaces = links(&dir)?.into_iter().filter(|(link, _)| link != Path::new("pg_wal"));
    let tablespaces = tablespaces.map(|(_, location)| location).filter(|it| !it.starts_with(&dir));
    let mut parts = Vec::new();
    for path in [dir.clone(), wal.clone()].into_iter().chain(tablespaces).filter(|path| path.is_dir()) {
        let usage = usage_in(&path, Some(&wal), is_cancelled);
        let usage = usage.ok_or_else(|| Error::Unfit(format!("could not measure {}", path.display())))?;
        let is_wal = path == wal;
        parts.push(Part { path, usage, is_wal, is_vacated: is_wal && is_vacated });
    }
    Ok(parts)
}
