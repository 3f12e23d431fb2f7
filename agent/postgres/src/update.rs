//! Replaces the [`Settings`] of an instance without restarting the agent. All clones of the handle see the change.

use crate::error::Error;
use crate::handle::Postgres;
use crate::settings::{Settings, User};
use crate::util::files;
use std::time::Duration;
use tokio::time::Instant;

impl Postgres {
    /// Takes over the reloadable fields of `new`: the passwords and connection options of the three roles,
    /// `initdb`, `basebackup`, `stall`, `commit_library`, `permanent_slots` and `restore_command`. It may be called during another
    /// operation.
    ///
    /// All other fields keep their values, and so does a role whose name differs. For the replication mode see
    /// [`Postgres::switch_sync_mode`], and for `desired` see [`Postgres::reconfigure`].
    ///
    /// The password file and the generated lines of `pg_hba.conf` are rewritten. On a primary, changed passwords are set
    /// in the background. A standby uses new connection options and a new `restore_command` from the next
    /// [`Postgres::follow`] on.
    ///
    /// # Errors
    /// If a file cannot be written or the server cannot be signaled. The settings are replaced nevertheless; repeat the
    /// call to update the files.
    pub async fn update_settings(&self, new: &Settings) -> Result<(), Error> {
        let old = self.current_settings();
        self.setup.edit(|settings| {
            update_role(&mut settings.superuser, &new.superuser);
            update_role(&mut settings.replication, &new.replication);
            update_role(&mut settings.rewind, &new.rewind);
            settings.initdb.clone_from(&new.initdb);
            settings.basebackup.clone_from(&new.basebackup);
            settings.stall = new.stall;
            settings.commit_library = new.commit_library;
            settings.permanent_slots.clone_from(&new.permanent_slots);
            settings.restore_command.clone_from(&new.restore_command);
        });
        if passwords(&old) != passwords(&self.current_settings())
            && self.identity().is_some()
            && self.runs_as_primary()
        {
            self.ensure_roles(Duration::ZERO);
        }
        let this = self.clone();
        files::off_thread(move || this.setup().write_passfile()).await?;
        self.refresh_hba().await.map(drop)
    }

    /// Uses the programs in `bin_dir` from now on, for data of another major version. The data directory must be vacant.
    pub fn use_programs(&self, bin_dir: &std::path::Path) {
        self.setup.edit(|settings| bin_dir.clone_into(&mut settings.bin_dir));
        self.binaries.forget();
        self.sockets.forget_default();
    }

    /// Takes over `synchronous`, `chosen` and `ends_synchronous` from `new`, and applies them to a running server with
    /// [`Postgres::adopt_sync_mode`].
    ///
    /// Do not call it during a start, a promotion, [`Postgres::follow`] or [`Postgres::set_sync_standbys`]: each of them
    /// relies on one mode from beginning to end.
    ///
    /// # Errors
    /// As [`Postgres::adopt_sync_mode`]. The fields are replaced nevertheless; repeat the call to update the server.
    pub async fn switch_sync_mode(&self, new: &Settings, deadline: Instant) -> Result<(), Error> {
        self.setup.edit(|settings| {
            settings.synchronous = new.synchronous;
            settings.chosen = new.chosen;
            settings.ends_synchronous = new.ends_synchronous;
        });
        if !self.postmaster.is_managed() {
            return Ok(());
        }
        self.adopt_sync_mode(deadline).await
    }
}

/// Replaces `role` with `new` unless their names differ, so that a renamed role's password is never set on
/// the role with the old name.
fn update_role(role: &mut User, new: &User) {
    if role.name == new.name {
        role.clone_from(new);
    }
}

fn passwords(settings: &Settings) -> [Option<&str>; 3] {
    [&settings.superuser, &settings.replication, &settings.rewind].map(|role| role.password.as_deref())
}
