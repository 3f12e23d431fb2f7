//! Puts the new data directory in the place of the quarantined old one.
//!
//! The two share their files, and a member can be down for any time between linking and installing. A server
//! that has run on the old directory meanwhile has changed the new one too.

use crate::datadir::accepted::{AcceptedCopy, LinkedFrom, Origin};
use crate::datadir::control::{ControlData, State};
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::Position;
use crate::names::ACCEPTED;
use crate::settings::Settings;
use crate::util::dirs::rename_durably;
use crate::util::files;
use serde_json::Value;
use tokio::time::Instant;

impl LinkedFrom {
    /// Whether a directory with this `control` file has neither written nor replayed later WAL. A promotion
    /// changes the state at once, and the checkpoint only later.
    fn is_unchanged(&self, control: &ControlData) -> bool {
        let replayed = control.recovery_end;
        let has_later_wal =
            replayed.timeline > self.origin.timeline || self.end.is_some_and(|end| replayed.lsn > end);
        let is_read_only = control.clean || control.state == State::ArchiveRecovery;
        Origin::of(control) == self.origin && is_read_only && !has_later_wal
    }
}

impl Postgres {
    /// Checks that the most recently quarantined directory is the one from which the
    /// [new one](Self::upgraded_copy) was linked, and that it has not changed since.
    ///
    /// # Errors
    /// [`Error::Unfit`] if it has changed or is gone; any other if that is unknown.
    pub async fn verify_upgrade_origin(&self, deadline: Instant) -> Result<(), Error> {
        let dir = self.setup().upgrade_dir();
        let Some(mut copy) = AcceptedCopy::load(&dir) else { return Ok(()) };
        let Some(linked_from) = copy.upgrade.as_mut().and_then(|upgrade| upgrade.linked_from.take()) else {
            return Ok(());
        };
        let old = self.quarantined_dirs()?.pop().map(|old| Settings {
            bin_dir: linked_from.bin_dir.clone(),
            data_dir: old.path,
            ..Settings::default()
        });
        let Some(old) = old.filter(|old| old.control_path().exists()) else {
            return Err(Error::Unfit(
                "the old data directory was moved or deleted after its files were linked".to_owned(),
            ));
        };
        if !linked_from.is_unchanged(&old.control(deadline).await?) {
            return Err(Error::Unfit(format!(
                "{} is not the old data directory as it was when its files were linked",
                old.data_dir.display()
            )));
        }
        // The description is saved without `linked_from`, so that a repeated installation skips this check.
        // The installation renames the control file.
        copy.save(&dir).await
    }

    /// Moves the new data directory into the place of the quarantined old one, which cannot be started
    /// afterwards: the new server changes the files that they share.
    ///
    /// # Errors
    /// As [`Postgres::verify_upgrade_origin`] and [`Postgres::install_copy`].
    pub async fn install_upgrade(&self, identity: &Value, deadline: Instant) -> Result<(), Error> {
        let (id, copy) = self
            .upgraded_copy()
            .ok_or_else(|| Error::Unfit("the upgraded data directory is missing".to_owned()))?;
        self.verify_upgrade_origin(deadline).await?;
        if let Some(old) = self.quarantined_dirs()?.pop() {
            let control = old.path.join("global/pg_control");
            if control.exists() {
                rename_durably(&control, &control.with_extension("old"))?;
            }
        }
        self.install_copy(id, Position { timeline: copy.timeline, lsn: copy.lsn }, identity, deadline)
            .await?;
        files::remove(&self.setup().upgrade_dir().join(ACCEPTED))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::control::{SAMPLE_OUTPUT, parse};
    use std::path::PathBuf;

    #[test]
    fn any_later_wal_is_a_change() {
        let control = |from: &str, to: &str| parse(&SAMPLE_OUTPUT.replace(from, to)).unwrap();
        let origin = Origin::of(&parse(SAMPLE_OUTPUT).unwrap());
        let linked = LinkedFrom { origin, end: Some(0x300_00A0), bin_dir: PathBuf::new() };
        for state in ["shut down", "shut down in recovery", "in archive recovery"] {
            assert!(linked.is_unchanged(&control("shut down", state)), "{state}");
        }
        assert!(linked.is_unchanged(&control("0/0", "0/30000A0")));
        for (from, to) in [
            ("shut down", "in production"),
            ("shut down", "in crash recovery"),
            ("0/3000028", "0/4000028"),
            ("0/0", "0/30000A8"),
            ("timeline:   0", "timeline:   2"),
        ] {
            assert!(!linked.is_unchanged(&control(from, to)), "{to}");
        }
    }
}
