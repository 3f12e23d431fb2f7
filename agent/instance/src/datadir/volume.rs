//! Refuses to create a data directory when the file system of the previous one is no longer mounted.
//!
//! The run directory is on the same file system and disappears with it, so the mount point is recorded in
//! etcd once a data directory exists. That record can only make `initdb` or a clone fail; it triggers no
//! action.

use crate::context::Context;
use primacy_core::instance::{Failure, Instance};
use primacy_os::format;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The value of `primacy/volumes/<member>`: where the member's data directory was last seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct VolumeRecord {
    data_dir: PathBuf,
    mount_point: PathBuf,
}

impl VolumeRecord {
    /// The recorded mount point, if it is no longer mounted. A mount point deeper in the path than the
    /// recorded one is a new volume that an operator has added, and is accepted.
    fn unmounted(&self, data_dir: &Path, current: &Path) -> Option<&Path> {
        let is_unmounted =
            self.data_dir == data_dir && self.mount_point != current && self.mount_point.starts_with(current);
        is_unmounted.then_some(&self.mount_point)
    }
}

/// Records the mount point of an existing data directory, and stops publishing it once the directory is gone.
pub(crate) fn record(ctx: &Context, instance: &Instance) {
    let key = key(ctx);
    if *instance == Instance::Absent {
        ctx.status.notes.update(|notes| notes.remove(&key));
    }
    if instance.data().is_none() || ctx.status.notes.get().contains_key(&key) {
        return;
    }
    match ctx.postgres.mount_point() {
        Ok(mount_point) => {
            let record = VolumeRecord { data_dir: ctx.data_dir.clone(), mount_point };
            let value = serde_json::to_value(format::versioned(&record)).unwrap_or_default();
            ctx.status.note(key, value);
        }
        Err(error) => tracing::debug!(%error, "could not determine the mount point of the data directory"),
    }
}

/// Fails if the file system of the previous data directory is not mounted.
pub(crate) fn check_mounted(ctx: &Context) -> Result<(), Failure> {
    let key = key(ctx);
    let full_key = format!("{}primacy/{key}", ctx.settings().prefix);
    let value = ctx.directory.get().notes.get(&key).cloned();
    if let Some(Err(newer)) = value.as_ref().map(|value| format::check(value.to_string().as_bytes())) {
        return Err(Failure::Other(format!("{full_key}: {newer}").into()));
    }
    let Some(record) = value.and_then(|value| serde_json::from_value::<VolumeRecord>(value).ok()) else {
        return Ok(());
    };
    let current = ctx.postgres.mount_point().map_err(|error| Failure::Other(error.to_string().into()))?;
    let Some(unmounted) = record.unmounted(&ctx.data_dir, &current) else { return Ok(()) };
    let message = format!(
        "{} was on the file system at {}, which is not mounted. Mount it, or run `{}` to let this \
         member create a new data directory on the file system at {}",
        record.data_dir.display(),
        unmounted.display(),
        ctx.settings().store.delete_command(&full_key),
        current.display(),
    );
    Err(Failure::Other(message.into()))
}

fn key(ctx: &Context) -> String {
    format!("volumes/{}", ctx.settings().name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_version_1_record() {
        let fixture = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/v1/etcd.tsv"));
        let line = fixture.lines().rfind(|line| line.contains("/primacy/volumes/")).expect("a volume record");
        let text = line.split_once('\t').expect("a value").1;
        let record: VolumeRecord = format::decode(text.as_bytes()).expect("version 1");
        assert_eq!(record.mount_point, Path::new("/"));
        let with_version = |version: serde_json::Value| {
            let mut value: serde_json::Value = serde_json::from_str(text).expect("JSON");
            value["version"] = version;
            value
        };
        assert_eq!(serde_json::json!(format::versioned(&record)), with_version(1.into()));
        let refusal =
            |version| format::decode::<VolumeRecord>(with_version(version).to_string().as_bytes()).err();
        assert!(refusal(2.into()).expect("a refusal").to_string().contains("format version 2 is newer"));
        assert!(refusal("two".into()).is_some());
    }

    #[test]
    fn detects_only_an_unmounted_parent_file_system() {
        let record = VolumeRecord { data_dir: "/mnt/vol/pg/data".into(), mount_point: "/mnt/vol".into() };
        let unmounted =
            |data_dir: &str, current: &str| record.unmounted(Path::new(data_dir), Path::new(current));
        assert_eq!(unmounted("/mnt/vol/pg/data", "/"), Some(Path::new("/mnt/vol")));
        assert_eq!(unmounted("/mnt/vol/pg/data", "/mnt"), Some(Path::new("/mnt/vol")));
        assert_eq!(unmounted("/mnt/vol/pg/data", "/mnt/vol"), None);
        assert_eq!(unmounted("/mnt/vol/pg/data", "/mnt/vol/pg"), None, "a new volume further down");
        assert_eq!(unmounted("/srv/data", "/"), None, "data_dir has changed");
    }
}
