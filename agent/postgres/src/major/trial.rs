//! Starts the new version with the member's configuration, in a temporary data directory.
//!
//! `postgres -C` only parses the parameters. A start also checks their combination, and loads `pg_hba.conf`,
//! the TLS files and the libraries. A start on the linked files would check the same, but would damage the
//! old data directory.

use super::scratch::{PORT, Scratch, failure_in};
use super::survey::Survey;
use super::workspace::{MajorUpgrade, blocking, unlimited};
use crate::datadir::host_files::HostFiles;
use crate::error::Error;
use crate::settings::DesiredConfig;
use crate::util::dirs::entry_names;
use crate::util::quoting::quoted;
use primacy_os::proc;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

/// These settings keep the server away from the instance's clients, archive and logs.
const ISOLATION: &str = "\
listen_addresses = ''
unix_socket_permissions = 0700
archive_mode = off
autovacuum = off
fsync = off
max_worker_processes = 0
max_logical_replication_workers = 0
logging_collector = off
log_destination = stderr
log_line_prefix = ''
log_error_verbosity = default
log_min_messages = warning
lc_messages = C
";

/// The instance is using its memory meanwhile.
const LITTLE_MEMORY: &str = "-c shared_buffers=16MB -c huge_pages=off -c min_dynamic_shared_memory=0";

impl MajorUpgrade {
    /// Starts and stops the server in `scratch` with the configuration of each role, and then restores its
    /// own.
    pub(super) async fn try_configuration(&self, scratch: &Scratch, survey: &Survey) -> Result<(), Error> {
        let data_dir = self.postgres.setup().data_dir.clone();
        let dir = scratch.dir().to_owned();
        blocking(move |_| link_host_files(&data_dir, &dir)).await?;
        let desired = self.postgres.desired_config();
        for config in [Some(&desired), desired.primary.as_deref()].into_iter().flatten() {
            self.try_role(scratch, config).await?;
        }
        scratch.configure(survey).await
    }

    async fn try_role(&self, scratch: &Scratch, config: &DesiredConfig) -> Result<(), Error> {
        let to = self.to;
        let ident = self.postgres.sql.setting("ident_file", unlimited()).await?;
        self.write_trial(scratch, config, &ident).await?;
        check_huge_pages(scratch).await?;
        if let Err(reason) = scratch.start_with(LITTLE_MEMORY).await? {
            let reason =
                reason.replace(&*scratch.dir().join("pg_hba.conf").to_string_lossy(), "postgresql.pg_hba");
            return Err(Error::Unfit(format!(
                "PostgreSQL {to} does not start with this member's configuration: {reason}. Correct that, or \
                 install a build that supports it"
            )));
        }
        let log = scratch.log();
        scratch.stop().await?;
        // The server starts despite an error in this file, and then ignores all its maps.
        if Path::new(&ident).exists() && log.contains(&ident) {
            return Err(Error::Unfit(format!(
                "PostgreSQL {to} rejects {ident}: {}. Correct that",
                failure_in(&log)
            )));
        }
        Ok(())
    }

    /// Writes the member's configuration into `scratch`, followed by the settings that name the instance's
    /// places.
    async fn write_trial(&self, scratch: &Scratch, config: &DesiredConfig, ident: &str) -> Result<(), Error> {
        let dir = scratch.dir().to_owned();
        let shown = |path: &Path| path.to_string_lossy().into_owned();
        // Without configured lines, the instance's file has the user's.
        let hba =
            if config.pg_hba.is_empty() { self.postgres.setup().hba_path() } else { dir.join("pg_hba.conf") };
        let places = [
            ("data_directory", shown(&dir)),
            ("external_pid_file", shown(&dir.with_extension("pid"))),
            ("hba_file", shown(&hba)),
            ("ident_file", ident.to_owned()),
            ("port", PORT.to_string()),
            ("unix_socket_directories", scratch.socket_directories()),
        ];
        let mut text =
            self.configuration(&self.new_instance().binaries.without_unknown(config).await) + ISOLATION;
        for (name, value) in places {
            text += &format!("{name} = {}\n", quoted(&value));
        }
        let lines = config.pg_hba.join("\n") + "\n";
        blocking(move |_| {
            let failed = || Error::io(format!("configure {}", dir.display()));
            fs::write(dir.join("postgresql.conf"), text).map_err(failed())?;
            fs::write(dir.join("pg_hba.conf"), lines).map_err(failed())
        })
        .await
    }
}

/// Makes relative paths such as `server.key` lead from `scratch` to the files in `data_dir`. Nothing that
/// `initdb` has created is replaced, so the writes to the temporary configuration cannot reach the
/// instance's.
fn link_host_files(data_dir: &Path, scratch: &Path) -> Result<(), Error> {
    let host = HostFiles::of(data_dir);
    for name in entry_names(data_dir)? {
        let link = scratch.join(&name);
        if host.has(&name) && link.symlink_metadata().is_err() {
            symlink(data_dir.join(&name), &link).map_err(Error::io(format!("create {}", link.display())))?;
        }
    }
    Ok(())
}

/// A new version usually needs a little more shared memory, and the pool of huge pages is often sized
/// exactly.
async fn check_huge_pages(scratch: &Scratch) -> Result<(), Error> {
    // The start explains an invalid configuration better.
    let value = async |name| scratch.settings.configured(name, unlimited()).await.unwrap_or_default();
    if value("huge_pages").await != "on" || value("huge_page_size").await != "0" {
        return Ok(());
    }
    let Some(reserved) = proc::sysctl("vm.nr_hugepages") else { return Ok(()) };
    let pool = reserved + proc::sysctl("vm.nr_overcommit_hugepages").unwrap_or(0);
    match value("shared_memory_size_in_huge_pages").await.parse::<u64>() {
        Ok(needed) if needed > pool => Err(Error::Unfit(format!(
            "with huge_pages = on, the new version needs {needed} huge pages, but the host has {pool}; raise \
             vm.nr_hugepages"
        ))),
        _ => Ok(()),
    }
}
