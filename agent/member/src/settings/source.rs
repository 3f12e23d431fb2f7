//! Reads the configuration from a file, a directory of files or the environment.

use super::client::ClientOptions;
use super::files::text_at;
use super::keys::Parameters;
use super::member::Settings;
use super::section::Section;
use super::yaml::read;
use super::{masking, unsupported};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{env, fs};

/// Variables that hold the whole configuration if no file is given. The first one that is set is used, and
/// the variables for single keys are then ignored.
const TEXT_VARIABLES: [&str; 2] = ["PRIMACY_CONFIGURATION", "PATRONI_CONFIGURATION"];

/// The file that the packages' service reads and that `primacy init` writes.
pub const DEFAULT_PATH: &str = "/etc/primacy/primacy.yml";

/// The location of a member's configuration.
#[derive(Clone)]
pub struct Source {
    path: Option<PathBuf>,
    /// If set, it is used instead of reading `path`.
    text: Option<String>,
    /// Set for a command that accepts a client configuration.
    command: Option<ClientOptions>,
    /// The site of a member whose configuration names none. Clones share it.
    default_site: Arc<OnceLock<String>>,
}

impl Source {
    /// A file or directory. If `path` is `None`, the environment if it names a cluster, else [`DEFAULT_PATH`] if it exists.
    pub fn of(path: Option<&Path>) -> Source {
        let default = || {
            // If the directory is not searchable, reading the file gives the more useful error.
            Some(Path::new(DEFAULT_PATH))
                .filter(|path| !is_in_environment() && path.try_exists().unwrap_or(true))
        };
        Source {
            path: path.or_else(default).map(Path::to_owned),
            text: None,
            command: None,
            default_site: Arc::default(),
        }
    }

    /// Like [`Source::of`], for a command. `fallback` replaces a default file that is absent or unreadable.
    pub fn for_command(path: Option<&Path>, fallback: Option<PathBuf>, options: ClientOptions) -> Source {
        let mut source = Source::of(path);
        let is_usable = match &source.path {
            Some(found) => path.is_some() || fs::File::open(found).is_ok(),
            None => is_in_environment(),
        };
        if !is_usable && (fallback.is_some() || options.store.is_some()) {
            source.path = fallback;
        }
        Source { command: Some(options), ..source }
    }

    /// A source that keeps the present text of the file.
    pub fn snapshot(&self) -> Source {
        Source { text: self.path.as_deref().and_then(|path| text_at(path).ok()), ..self.clone() }
    }

    /// Gives this site to the settings that this source and its clones read from now on, unless they have one.
    pub fn set_default_site(&self, site: String) {
        self.default_site.get_or_init(|| site);
    }

    /// The file's contents without any validation; `None` if there is no file or it is not YAML.
    pub fn document(&self) -> Option<Value> {
        read(&text_at(self.path.as_deref()?).ok()?).ok()
    }

    /// Reads the settings, and returns them with the parsed document. `dynamic` replaces `bootstrap.dcs`.
    ///
    /// # Errors
    /// Names the source, followed by one line for each error.
    pub fn read(&self, dynamic: Option<&Section>) -> Result<(Settings, Value), String> {
        let parse = |text: &str, variables: Vec<_>| {
            let read = Settings::read_for(text, dynamic, variables.into_iter(), self.command.as_ref());
            read.map(|(mut settings, document)| {
                super::STORE.set(settings.store.name());
                settings.site = settings.site.or_else(|| self.default_site.get().cloned());
                (settings, document)
            })
        };
        if let Some(path) = &self.path {
            let text = self.text.clone().map_or_else(|| text_at(path), Ok)?;
            let (settings, document) = parse(&text, env::vars_os().collect())
                .map_err(|invalid| format!("invalid configuration in {}:\n{invalid}", path.display()))?;
            return Ok((Settings { file: Some(path.clone()), ..settings }, document));
        }
        let text_in = |name| Some((name, env::var(name).ok().filter(|text| !text.trim().is_empty())?));
        if let Some((name, text)) = TEXT_VARIABLES.into_iter().find_map(text_in) {
            let of_consul =
                env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"CONSUL_HTTP_"));
            return parse(&text, of_consul.collect())
                .map_err(|invalid| format!("invalid configuration in {name}:\n{invalid}"));
        }
        parse("", env::vars_os().collect()).map_err(|invalid| {
            format!(
                "no configuration: create {DEFAULT_PATH} with `primacy init` or `primacy join`, or pass a file \
                 (`primacy agent FILE`, `primacy validate FILE`; for other commands -c FILE or PRIMACY_CONFIG). The environment variables alone are not sufficient:\n{invalid}"
            )
        })
    }

    /// Validates a change of the dynamic configuration against this member's file. If the `postgresql` section
    /// changes, returns the settings whose parameters the caller should also have PostgreSQL check.
    ///
    /// # Errors
    /// One line for each error, with keys relative to the dynamic configuration.
    pub fn validate_dynamic(&self, before: &Section, after: &Section) -> Result<Option<Settings>, String> {
        let relative = |errors: String| {
            let own: Vec<&str> =
                errors.lines().filter_map(|line| line.strip_prefix("bootstrap.dcs.")).collect();
            if own.is_empty() { errors } else { own.join("\n") }
        };
        let [old_keys, new_keys] =
            [before, after].map(|section| unsupported::in_dynamic(&Value::Object(section.clone())));
        if let Some(key) = new_keys.iter().find(|key| !old_keys.contains(key)) {
            return Err(relative(key.to_string()));
        }
        let stored_secrets = masking::secret_keys(before);
        let new_secrets = masking::secret_keys(after).into_iter().filter(|key| !stored_secrets.contains(key));
        super::refuse(new_secrets).map_err(|error| error.to_string())?;
        let (mut settings, document) = self.read(Some(after)).map_err(relative)?;
        // Reject only the warnings that this change introduces. If the old configuration is invalid, its
        // warnings are unknown, so reject none: the change may be the repair.
        if let Ok((old, _)) = self.read(Some(before)) {
            settings.reject_warnings(|warning| old.warnings.contains(warning)).map_err(relative)?;
            let new = settings.unknown.iter().filter(|key| key.is_mistake && !old.unknown.contains(key));
            super::refuse(new).map_err(|error| relative(error.to_string()))?;
        }
        if before.get("postgresql") == after.get("postgresql") {
            return Ok(None);
        }
        // Check the cluster-wide values even where this member's file overrides them, because other members use them.
        let cluster_wide = document["bootstrap"]["dcs"]["postgresql"]["parameters"].to_string();
        let cluster_wide: Option<Parameters> = read(&cluster_wide).map_err(|invalid| invalid.to_string())?;
        for (name, value) in cluster_wide.into_iter().flatten() {
            if let Some((own, value)) =
                settings.postgres.parameters.get_mut(&name.to_ascii_lowercase()).zip(value)
            {
                *own = value;
            }
        }
        Ok(Some(settings))
    }
}

/// Whether the environment names a cluster.
fn is_in_environment() -> bool {
    let is_set = |name: &str| env::var(name).is_ok_and(|text| !text.trim().is_empty());
    TEXT_VARIABLES.into_iter().chain(["PRIMACY_SCOPE", "PATRONI_SCOPE"]).any(is_set)
}
