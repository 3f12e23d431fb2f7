//! Asks the installed PostgreSQL for its version and its parameters. Those that it does not have are left out of
//! `postgresql.conf`, because one configuration may serve several versions, and the server does not start with such a line.

use crate::error::Error;
use crate::names::CANDIDATE_CONF;
use crate::settings::DesiredConfig;
use crate::setup::LiveSetup;
use crate::util::child_process::ProgramOutput;
use crate::util::programs;
use crate::util::shared::Shared;
use crate::version::Version;
use rustix::fs::{MemfdFlags, memfd_create};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(10);

/// PostgreSQL's programs, and their cached answers.
#[derive(Clone, Debug)]
pub(crate) struct Binaries {
    setup: LiveSetup,
    answers: Shared<Answers>,
}

/// The answers of one `postgres` program.
#[derive(Clone, Debug, Default)]
struct Answers {
    /// The modification time of the program. A minor release can add parameters.
    program: Option<SystemTime>,
    major: Option<String>,
    checked: BTreeSet<String>,
    unknown: BTreeSet<String>,
    /// The result of [`Binaries::parameter_names`]; empty until it is needed.
    documented: Vec<String>,
    /// The file from which it has loaded the commit library.
    library: Option<PathBuf>,
}

impl Binaries {
    pub(crate) fn new(setup: LiveSetup) -> Binaries {
        Binaries { setup, answers: Shared::default() }
    }

    pub(crate) fn forget(&self) {
        *self.answers.lock() = Answers::default();
    }

    /// The cached answers, unless the program has changed.
    fn answers(&self) -> Answers {
        let program = fs::metadata(programs::path(&self.setup.get().bin_dir, "postgres"));
        let program = program.and_then(|file| file.modified()).ok();
        let known = Some(self.answers.lock().clone()).filter(|known| known.program == program);
        known.unwrap_or_else(|| Answers { program, ..Answers::default() })
    }

    /// The major version of the binaries, cached until they change. Running `postgres --version` takes longer
    /// than the rest of an inspection, and would delay the restart of a crashed primary.
    pub(crate) async fn major(&self, deadline: Instant) -> Result<String, Error> {
        let known = self.answers();
        if let Some(major) = known.major.clone().filter(|_| known.program.is_some()) {
            return Ok(major);
        }
        let major = Version::of_binaries(&self.setup.get().bin_dir, deadline).await?.to_string();
        *self.answers.lock() = Answers { major: Some(major.clone()), ..known };
        Ok(major)
    }

    /// Whether this program has loaded the commit library from `path` before. Another trial would delay a start.
    pub(crate) fn has_loaded(&self, path: &Path) -> bool {
        self.answers().library.as_deref() == Some(path)
    }

    pub(crate) fn note_loaded(&self, path: &Path) {
        let known = self.answers();
        *self.answers.lock() = Answers { library: Some(path.to_owned()), ..known };
    }

    /// The parameters of either role that this version of PostgreSQL does not have.
    pub(crate) async fn unknown_parameters(&self, config: &DesiredConfig) -> BTreeSet<String> {
        let roles = [Some(config), config.primary.as_deref()].into_iter().flatten();
        // PostgreSQL accepts any name with a dot, which may belong to an extension.
        let names: BTreeSet<String> = roles
            .flat_map(|role| role.parameters.keys())
            .filter(|name| !name.contains('.'))
            .cloned()
            .collect();
        let mut cache = self.answers();
        if !names.is_subset(&cache.checked) {
            // PostgreSQL reports all unknown names before it looks at any value.
            let lines = names.iter().map(|name| format!("{name} = ''\n")).collect();
            if let Ok(output) = self.try_config("port", lines, Instant::now() + TIMEOUT).await
                && (output.succeeded || output.err.contains("FATAL:"))
            {
                let is_unknown = |name: &&String| {
                    output.err.contains(&format!("unrecognized configuration parameter \"{name}\""))
                };
                cache.unknown.extend(names.iter().filter(is_unknown).cloned());
                cache.checked.extend(names.iter().cloned());
                *self.answers.lock() = cache.clone();
            }
        }
        &names & &cache.unknown
    }

    /// The names of this version's parameters, except the developer options.
    pub(crate) async fn parameter_names(&self, deadline: Instant) -> Result<Vec<String>, Error> {
        if self.answers.lock().documented.is_empty() {
            let table = self.setup.get().program("postgres").arg("--describe-config").run(deadline).await?;
            let names = table.lines().filter_map(|line| Some(line.split_once('\t')?.0.to_owned()));
            self.answers.lock().documented = names.collect();
        }
        Ok(self.answers.lock().documented.clone())
    }

    /// `config` without the unknown parameters of its own role.
    pub(crate) async fn without_unknown(&self, config: &DesiredConfig) -> DesiredConfig {
        let unknown = self.unknown_parameters(config).await;
        let mut config = config.clone();
        config.parameters.retain(|name, _| !unknown.contains(name));
        config
    }

    /// Has `postgres` read a configuration file with this text and print the parameter `shown`. It needs no data directory.
    pub(crate) async fn try_config(
        &self,
        shown: &str,
        text: String,
        deadline: Instant,
    ) -> Result<ProgramOutput, Error> {
        // Use an in-memory file, because other users could read the values on a command line.
        let file = memfd_create(CANDIDATE_CONF, MemfdFlags::CLOEXEC).map_err(std::io::Error::from);
        let mut file = File::from(file.map_err(Error::io("create an in-memory file"))?);
        file.write_all(text.as_bytes()).map_err(Error::io("write an in-memory file"))?;
        // `postgres` runs as root only if `-C` is its first option.
        let reader = self.setup.get().program("postgres").args(["-C", shown, "-D", "/", "-c"]);
        reader.arg("config_file=/proc/self/fd/0").input_from(file).finish(deadline).await
    }
}
