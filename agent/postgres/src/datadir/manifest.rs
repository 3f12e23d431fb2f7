//! The manifest that describes a quarantined data directory.

use crate::datadir::loss::Loss;
use crate::lsn::Position;
use crate::util::files;
use primacy_os::format;
use primacy_os::proc;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Why a data directory was quarantined, and what it contains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuarantineInfo {
    /// The reason, as a sentence for operators.
    pub why: String,
    /// The time of the quarantine, in RFC 3339 format and UTC.
    pub at: String,
    /// The directory is incomplete: its creation or a rewind was interrupted.
    pub partial: bool,
    /// The name of the member.
    pub member: String,
    /// The system identifier. It is text because it exceeds the precision of a JSON number.
    pub system_id: Option<String>,
    /// The epochs whose WAL the directory contains, oldest first, each with its timeline and nonce.
    pub lineage: Vec<String>,
    /// The position at which its WAL diverged from the cluster's history.
    pub left_at: Option<Position>,
    /// The end of its WAL.
    pub end: Option<Position>,
    /// The transactions that exist only in this directory.
    pub loss: Option<Loss>,
}

/// The contents of the file `DATA_DIR.aside-N.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The original path of the directory.
    pub from: PathBuf,
    /// Its size on disk in bytes; `None` if measuring timed out.
    pub bytes: Option<u64>,
    /// Its tablespaces and its separate WAL directory.
    #[serde(default)]
    pub elsewhere: Vec<ExternalDir>,
    /// The time of the quarantine on the boot clock, which is not affected by changes of the system time.
    pub boot: Option<Uptime>,
    /// The reason for the quarantine, and the directory's contents.
    #[serde(flatten)]
    pub aside: QuarantineInfo,
}

/// A time on the clock that starts when the host boots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uptime {
    /// The kernel's boot ID.
    pub id: String,
    /// Seconds since that boot.
    pub seconds: u64,
}

impl Uptime {
    /// The current time; `None` if the boot ID is unavailable.
    pub(super) fn now() -> Option<Uptime> {
        let id = proc::boot_id().ok()?;
        let seconds = u64::try_from(clock_gettime(ClockId::Boottime).tv_sec).unwrap_or(0);
        (!id.is_empty()).then_some(Uptime { id, seconds })
    }
}

/// A quarantined data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinedDir {
    /// The directory's current path.
    pub path: PathBuf,
    /// The number in its name: the Unix time of the quarantine if the clock was right. Later directories
    /// always have higher numbers.
    pub seconds: u64,
    /// The manifest stored beside it.
    pub manifest: Manifest,
}

impl QuarantinedDir {
    /// Whether a server has run on the directory since its quarantine, so that the manifest may be out of
    /// date.
    pub fn was_started(&self) -> bool {
        let modified = |path: PathBuf| fs::metadata(path).and_then(|file| file.modified()).ok();
        modified(self.path.join("global/pg_control")) > modified(manifest_path(&self.path))
    }

    /// The directory, its external directories that exist, and its manifest.
    pub fn paths(&self) -> Vec<PathBuf> {
        let mut paths = vec![self.path.clone()];
        let external = self.manifest.elsewhere.iter().map(|part| part.to.clone());
        paths.extend(external.filter(|path| path.exists()));
        paths.push(manifest_path(&self.path));
        paths
    }

    /// Returns the estimated age, and a lower bound that holds even if the system time was changed.
    pub(crate) fn ages(&self) -> (Duration, Duration) {
        let wall_age = Duration::from_secs(unix_seconds().saturating_sub(self.seconds));
        match (&self.manifest.boot, Uptime::now()) {
            (Some(then), Some(now)) if then.id == now.id => {
                let age = Duration::from_secs(now.seconds.saturating_sub(then.seconds));
                (age, age)
            }
            (Some(_), Some(now)) => {
                let up = Duration::from_secs(now.seconds);
                (wall_age.max(up), up)
            }
            (_, _) => (wall_age, wall_age),
        }
    }
}

/// Reads a manifest file. The error is a reason for a message to the operator.
pub(crate) fn read_manifest_file(path: &Path) -> Result<Manifest, String> {
    match files::read(path) {
        Ok(Some(text)) => format::decode(text.as_bytes())
            .map_err(|why| format!("the manifest {} is invalid: {why}", path.display())),
        Ok(None) => Err("it has no manifest".to_owned()),
        Err(why) => Err(why.to_string()),
    }
}

pub(crate) fn manifest_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".json");
    PathBuf::from(name)
}

pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// A tablespace or separate WAL directory that was quarantined with its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalDir {
    /// The symbolic link that points to it, relative to the data directory.
    pub link: PathBuf,
    /// Its original path.
    pub from: PathBuf,
    /// Its path in quarantine.
    pub to: PathBuf,
    /// Its size on disk in bytes; `None` if measuring timed out.
    pub bytes: Option<u64>,
}
