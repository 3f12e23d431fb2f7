//! Finds the configured parameters that the installed PostgreSQL does not have. They are left out of `postgresql.conf`,
//! because one configuration may serve several versions, and the server does not start with such a line.

use crate::error::Error;
use crate::handle::{CheckedNames, Postgres};
use crate::names::CANDIDATE_CONF;
use crate::settings::DesiredConfig;
use crate::util::child_process::ProgramOutput;
use rustix::fs::{MemfdFlags, memfd_create};
use std::collections::BTreeSet;
use std::fs;
use std::os::fd::AsRawFd as _;
use std::time::Duration;
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(10);

impl Postgres {
    /// The parameters of either role that this version of PostgreSQL does not have. If PostgreSQL cannot be asked, all
    /// names count as known.
    pub async fn unknown_parameters(&self, config: &DesiredConfig) -> BTreeSet<String> {
        let roles = [Some(config), config.primary.as_deref()].into_iter().flatten();
        // PostgreSQL accepts any name with a dot, which may belong to an extension.
        let names: BTreeSet<String> = roles
            .flat_map(|role| role.parameters.keys())
            .filter(|name| !name.contains('.'))
            .cloned()
            .collect();
        let program = fs::metadata(crate::util::programs::path(&self.setup().bin_dir, "postgres"))
            .and_then(|file| file.modified())
            .ok();
        let mut cache = self.state().checked_names.clone();
        if cache.program != program {
            cache = CheckedNames { program, ..CheckedNames::default() };
        }
        if !names.is_subset(&cache.checked) {
            // PostgreSQL reports all unknown names before it looks at any value.
            let lines = names.iter().map(|name| format!("{name} = ''\n")).collect();
            if let Ok(output) = self.try_config(lines, Instant::now() + TIMEOUT).await
                && (output.succeeded || output.err.contains("FATAL:"))
            {
                let is_unknown = |name: &&String| {
                    output.err.contains(&format!("unrecognized configuration parameter \"{name}\""))
                };
                cache.unknown.extend(names.iter().filter(is_unknown).cloned());
                cache.checked.extend(names.iter().cloned());
                self.state().checked_names = cache.clone();
            }
        }
        &names & &cache.unknown
    }

    /// The names of this version's parameters, except the developer options.
    ///
    /// # Errors
    /// If `postgres` cannot be run.
    pub async fn parameter_names(&self, deadline: Instant) -> Result<Vec<String>, Error> {
        if self.state().checked_names.documented.is_empty() {
            let table = self.setup().program("postgres").arg("--describe-config").run(deadline).await?;
            let names = table.lines().filter_map(|line| Some(line.split_once('\t')?.0.to_owned()));
            self.state().checked_names.documented = names.collect();
        }
        Ok(self.state().checked_names.documented.clone())
    }

    /// `config` without the unknown parameters of its own role.
    pub(crate) async fn without_unknown(&self, config: &DesiredConfig) -> DesiredConfig {
        let unknown = self.unknown_parameters(config).await;
        let mut config = config.clone();
        config.parameters.retain(|name, _| !unknown.contains(name));
        config
    }

    /// Has `postgres` read a configuration file with this text. It needs no data directory.
    pub(crate) async fn try_config(&self, text: String, deadline: Instant) -> Result<ProgramOutput, Error> {
        // Use an in-memory file, because other users could read the values on a command line.
        let file = memfd_create(CANDIDATE_CONF, MemfdFlags::CLOEXEC).map_err(std::io::Error::from);
        let file = file.map_err(Error::io("create an in-memory file"))?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        fs::write(&path, text).map_err(Error::io("write an in-memory file"))?;
        // `postgres` runs as root only if `-C` is its first option.
        let reader = self.setup().program("postgres").args(["-C", "port", "-D", "/", "-c"]);
        reader.arg(format!("config_file={path}")).finish(deadline).await
    }
}
