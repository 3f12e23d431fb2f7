//! Follows a `pg_hba.conf` that an administrator or a configuration management tool maintains.
//!
//! The server always reads the file in the data directory, because the agent needs its generated lines there. A file
//! elsewhere is the *source* of the other lines: the agent copies it at a start and after a reload, and never writes it.

use crate::config::Hba;
use crate::config::hba::{FileStamp, Settled};
use crate::config::hba_file as file;
use crate::config::hba_file::{Line, Rules};
use crate::error::Error;
use crate::settings::{DesiredConfig, Settings};
use crate::util::files;
use crate::util::parser::parameters_in;
use primacy_os::spawn_blocking;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// The name by which `log.loggers` selects the messages of this module.
const LOGGER: &str = "primacy_postgres::server::config::hba_source";

/// Begins the comment after lines that are copied from the source.
const COPIED: &str = "# primacy: the lines above are a copy; change them in ";
/// Replaces [`COPIED`] if the file in the data directory was a symbolic link to the source.
const LINKED: &str = "# primacy: the lines above are a copy of the target of a link; change them in ";
/// Begins the comment after lines that stay until the source is modified after the given Unix time.
const KEPT: &str =
    "# primacy: the lines above apply until the file outside the data directory changes after ";

/// A file that was modified more recently may still be being written.
const SETTLE: Duration = Duration::from_millis(500);

/// The file from which the user's lines are copied.
struct Source {
    path: PathBuf,
    /// [`COPIED`] or [`LINKED`].
    comment: &'static str,
    /// The time of the last write, and the lines; `None` if the file does not exist.
    content: Option<(SystemTime, Vec<Line>)>,
    /// The source replaces the lines of a file that no agent has written yet.
    replaces_initial: bool,
}

/// The state of the files on disk.
struct Survey {
    found: Rules,
    wanted: Rules,
    source: Option<PathBuf>,
    /// The generated lines are missing, because another program has replaced the file in the data directory.
    is_replaced: bool,
    /// The time of the last change to the file that has to be applied.
    changed: SystemTime,
}

impl Hba {
    /// Applies the changes that another program has made to `pg_hba.conf` or to its source, once the server has been reloaded after them.
    pub(crate) async fn follow(&self, deadline: Instant) -> Result<Option<String>, Error> {
        let config = self.requested.for_role();
        let began = SystemTime::now();
        let settled = self.settled.lock().take().filter(|it| Arc::ptr_eq(&it.config, &config));
        if let Some(settled) = settled.filter(|it| it.files.iter().all(|(path, known)| stamp(path) == *known))
        {
            return Ok(self.settled.lock().insert(settled).warning.clone());
        }
        if self.postmaster.pid().is_none() {
            return Ok(None);
        }
        // The lock is taken only for a change, so that a slow disk cannot delay a promotion here.
        let survey = self.survey().await?;
        if let Some((_, why)) = self.rejected_source.lock().clone().filter(|(at, _)| *at == survey.changed) {
            return Err(Error::Unfit(why));
        }
        if self.is_due(&survey, deadline).await {
            self.apply_survey(&survey, deadline).await?;
        } else if !survey.is_replaced && survey.found == survey.wanted {
            let paths = survey.source.clone().into_iter().chain([self.setup.get().hba_path()]);
            let files: Vec<_> = paths.map(|path| (path.clone(), stamp(&path))).collect();
            // File times are coarse, so a recent one might stay the same after another change.
            let is_old = |(_, stamp): &(_, FileStamp)| stamp.is_some_and(|(.., at)| at + SETTLE * 4 < began);
            let warning = survey.unused_source();
            *self.settled.lock() = files.iter().all(is_old).then_some(Settled { config, files, warning });
        }
        Ok(survey.unused_source())
    }

    async fn is_due(&self, survey: &Survey, deadline: Instant) -> bool {
        if survey.is_replaced {
            // Without the generated lines, the file may lock the agent out or admit clients that have to wait.
            survey.changed.elapsed().map_or(true, |age| age >= SETTLE)
                && (self.rejects_clients()
                    || self.is_reloaded_after(survey.changed, deadline).await != Some(false))
        } else if survey.changes_access() {
            self.is_reloaded_after(survey.changed, deadline).await == Some(true)
        } else {
            survey.found != survey.wanted
        }
    }

    async fn apply_survey(&self, survey: &Survey, deadline: Instant) -> Result<(), Error> {
        let _exclusive = self.requested.exclusive().await;
        if !self.postmaster.is_managed() {
            return Ok(());
        }
        self.swap(&survey.found, &survey.wanted).await?;
        if let Some(source) = survey.source.as_ref().filter(|_| survey.changes_access())
            && let Err(error) =
                self.check(self.head().lines().count(), self.sql.brief_deadline(deadline)).await
        {
            self.swap(&survey.wanted, &survey.found).await?;
            let Error::Unfit(error) = error else { return Err(error) };
            let why = format!("{}: {error}; correct the file and reload", source.display());
            *self.rejected_source.lock() = Some((survey.changed, why.clone()));
            return Err(Error::Unfit(why));
        }
        if survey.is_replaced {
            tracing::info!(target: LOGGER, "pg_hba.conf was replaced; added the lines for the agent and the other members");
        } else if survey.changes_access() {
            tracing::info!(target: LOGGER, source = ?survey.source.as_deref().unwrap_or(Path::new("")), "applied the changed pg_hba lines");
        } else {
            return Ok(());
        }
        self.postmaster.reload()
    }

    /// Copies the source before a start. If it cannot be read, the previous lines stay.
    pub(crate) async fn copy_source(&self) -> Result<(), Error> {
        match self.survey().await {
            Ok(survey) if survey.found != survey.wanted => self.swap(&survey.found, &survey.wanted).await,
            // `follow_hba` reports the error.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Replaces the rules, unless they have changed since they were read.
    async fn swap(&self, old: &Rules, new: &Rules) -> Result<(), Error> {
        let old = old.clone();
        let new = new.clone();
        let swap = move |rules: &mut Rules| {
            if *rules == old {
                *rules = new;
            }
        };
        self.edit(swap).await.map(drop)
    }

    /// Whether the server has loaded its configuration since `time`; `None` if it does not answer.
    async fn is_reloaded_after(&self, time: SystemTime, deadline: Instant) -> Option<bool> {
        let query =
            format!("SELECT extract(epoch FROM pg_conf_load_time()) >= {}", unix_time(time).as_secs_f64());
        let answer = self
            .sql
            .value("read the time of the last reload", &query, self.sql.brief_deadline(deadline))
            .await;
        Some(answer.ok()? == "t")
    }

    async fn survey(&self) -> Result<Survey, Error> {
        let this = self.clone();
        let survey = move || {
            let path = this.setup.get().hba_path();
            let text = files::read_bytes(&path)?;
            let found = this.rules()?;
            let is_replaced = !text.is_empty() && !file::is_written_by_agent(&text);
            let source =
                if this.requested.for_role().pg_hba.is_empty() { this.source(&found)? } else { None };
            let wanted = source.as_ref().map_or_else(|| found.clone(), |it| it.apply(&found, is_replaced));
            let source = source.map(|source| source.path);
            let changed = change_time(source.as_deref().filter(|_| !is_replaced).unwrap_or(&path));
            Ok(Survey { found, wanted, source, is_replaced, changed })
        };
        spawn_blocking(survey).await.map_err(|why| Error::io("read pg_hba.conf")(why.into()))?
    }

    /// The file that the server would read without the agent, unless that is the one in the data directory.
    fn source(&self, rules: &Rules) -> Result<Option<Source>, Error> {
        let settings = self.setup.get();
        let own = self.setup.get().hba_path();
        let explicit = self.requested.for_role().parameters.get("hba_file").cloned();
        let replaces_initial = explicit.is_some() || settings.bootstrap_hba.is_empty();
        let named = explicit.filter(|name| !name.is_empty()).map(|name| settings.data_dir.join(name));
        let named = named.or_else(|| Some(settings.external_conf.as_ref()?.with_file_name("pg_hba.conf")));
        let linked = || {
            let recorded = comment(&rules.own, LINKED).map(PathBuf::from);
            own.canonicalize().ok().filter(|_| own.is_symlink()).or(recorded)
        };
        let directory = |path: &Path| path.parent().and_then(|parent| parent.canonicalize().ok());
        let is_own = |path: &PathBuf| path.ends_with("pg_hba.conf") && directory(path) == directory(&own);
        let (path, comment) = match (named.filter(|path| !is_own(path)), linked()) {
            (Some(path), _) => (path, COPIED),
            (None, Some(path)) => (path, LINKED),
            (None, None) => return Ok(None),
        };
        let content = match fs::metadata(&path).and_then(|found| Ok((found.modified()?, fs::read(&path)?))) {
            // An adoption has linked the source to the file in the data directory.
            Ok((modified, _)) if path.canonicalize().ok() == own.canonicalize().ok() && !own.is_symlink() => {
                Some((modified, without_markers(&rules.own)))
            }
            Ok((modified, text)) => Some((modified, lines_of(&text, path.parent().unwrap_or(&path)))),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(Error::io(format!("read {}", path.display()))(error)),
        };
        Ok(Some(Source { path, comment, content, replaces_initial: replaces_initial || comment == LINKED }))
    }
}

/// The `pg_ident.conf` in `config_dir`, if the server would otherwise read one without mappings.
pub(crate) fn ident_source(settings: &Settings, config: &DesiredConfig) -> Option<PathBuf> {
    let path = settings.external_conf.as_ref()?.with_file_name("pg_ident.conf");
    let is_named = config.parameters.contains_key("ident_file")
        || parameters_in(&settings.base_conf()).contains_key("ident_file");
    let own = file::split(&files::read_bytes(&settings.ident_path()).ok()?);
    (!is_named && path.exists() && own.iter().all(|line| is_comment(line))).then_some(path)
}

impl Source {
    /// The rules that follow from `found` and this source. `is_initial` says that no agent has written `found`.
    ///
    /// Lines from `bootstrap.pg_hba`, and lines that were edited under a release that did not follow a source, stay until
    /// the source is modified. An upgrade of the agent must not change who has access.
    fn apply(&self, found: &Rules, is_initial: bool) -> Rules {
        let own = without_markers(&found.own);
        let kept_until = comment(&found.own, KEPT).and_then(|time| time.parse::<f64>().ok());
        let is_copy = [COPIED, LINKED].iter().any(|start| comment(&found.own, start).is_some());
        let (mut lines, comment) = match &self.content {
            Some((modified, lines))
                if is_copy
                    || is_initial && self.replaces_initial
                    || own == *lines
                    || own.iter().all(|line| is_comment(line))
                    || kept_until.is_some_and(|time| unix_time(*modified).as_secs_f64() > time) =>
            {
                (
                    lines.clone(),
                    format!("{}{}", self.comment, self.path.display().to_string().replace('\n', " ")),
                )
            }
            _ if is_copy || kept_until.is_some() => return found.clone(),
            _ => (own, format!("{KEPT}{:.3}", unix_time(SystemTime::now()).as_secs_f64())),
        };
        lines.push(comment.into_bytes());
        Rules { configured: found.configured.clone(), own: lines }
    }
}

impl Survey {
    fn changes_access(&self) -> bool {
        let [found, wanted] =
            [&self.found, &self.wanted].map(|rules| rules.own.iter().filter(|line| !is_comment(line)));
        !found.eq(wanted)
    }

    fn unused_source(&self) -> Option<String> {
        let source =
            self.source.as_ref().filter(|path| path.exists() && comment(&self.wanted.own, KEPT).is_some())?;
        Some(format!(
            "{} differs from pg_hba.conf in the data directory, which stays in effect until that file is modified; to use \
             it now, touch it and reload",
            source.display()
        ))
    }
}

fn stamp(path: &Path) -> FileStamp {
    let file = fs::metadata(path).ok()?;
    let changed = Duration::new(file.ctime().try_into().ok()?, file.ctime_nsec().try_into().ok()?);
    Some((file.dev(), file.ino(), UNIX_EPOCH + changed))
}

/// The rest of the comment that begins with `start`.
fn comment(lines: &[Line], start: &str) -> Option<String> {
    let rest = lines.iter().find_map(|line| line.strip_prefix(start.as_bytes()))?;
    Some(String::from_utf8_lossy(rest).into_owned())
}

fn without_markers(lines: &[Line]) -> Vec<Line> {
    let is_ours = |line: &Line| [COPIED, LINKED, KEPT].iter().any(|start| line.starts_with(start.as_bytes()));
    lines.iter().filter(|line| !is_ours(line)).cloned().collect()
}

fn is_comment(line: &[u8]) -> bool {
    line.trim_ascii().first().is_none_or(|first| *first == b'#')
}

/// The user's lines in a source. It has generated lines if an adoption was reverted.
fn lines_of(text: &[u8], dir: &Path) -> Vec<Line> {
    let Rules { configured, own } = Rules::parse(text);
    let lines = without_markers(if configured.is_empty() { &own } else { &configured });
    lines.iter().map(|line| with_absolute_paths(line, dir)).collect()
}

/// Prefixes the relative paths in `@file` fields and `include` directives with `dir`, because PostgreSQL resolves them
/// against the directory of the file that contains them.
fn with_absolute_paths(line: &[u8], dir: &Path) -> Line {
    let prefix = format!("\"{}/\"", dir.to_string_lossy().replace('"', "\"\""));
    let is_relative = |path: &[u8]| !path.is_empty() && !path.starts_with(b"/") && !path.starts_with(b"\"/");
    let mut result = Line::new();
    let mut is_quoted = false;
    let mut starts_field = true;
    for (index, byte) in line.iter().copied().enumerate() {
        if byte == b'#' && !is_quoted {
            result.extend(&line[index..]);
            break;
        }
        let is_separator = !is_quoted && (byte.is_ascii_whitespace() || byte == b',');
        let is_included =
            [&b"include"[..], b"include_if_exists", b"include_dir"].contains(&result.trim_ascii());
        if starts_field && !is_separator && is_included && is_relative(&line[index..]) {
            result.extend(prefix.bytes());
        }
        result.push(byte);
        if starts_field && byte == b'@' && is_relative(&line[index + 1..]) {
            result.extend(prefix.bytes());
        }
        is_quoted ^= byte == b'"';
        starts_field = is_separator;
    }
    result
}

/// The time of the last change to a file. Unlike the modification time, a rename or a restore also sets it.
fn change_time(path: &Path) -> SystemTime {
    stamp(path).map_or(UNIX_EPOCH, |(.., changed)| changed)
}

fn unix_time(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::with_absolute_paths;

    #[test]
    fn only_relative_file_references_get_the_directory() {
        for (line, expected) in [
            ("local @dbs a,@more peer # @x", "local @\"/a b/\"dbs a,@\"/a b/\"more peer # @x"),
            (" include_dir  hba.d", " include_dir  \"/a b/\"hba.d"),
            ("include \"/x y\"", "include \"/x y\""),
            ("host @/dbs \" @a\",b@c all md5", "host @/dbs \" @a\",b@c all md5"),
        ] {
            assert_eq!(with_absolute_paths(line.as_bytes(), "/a b".as_ref()), expected.as_bytes());
        }
    }
}
