//! The data directory: what is there, made, copied. Nothing is ever deleted but what an order of ours had begun and not
//! finished.

use crate::elsewhere::{self, is_empty};
use crate::progress::{Work, copied};
use crate::wal::TimelineHistory;
use crate::{Error, Instant, Position, Postgres, Settings, Upstream, User, files, leftovers};
use serde_json::Value;
use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;

/// What describes this copy of the data to the agent, inside it.
pub(crate) const IDENTITY: &str = "primacy.json";

/// Has PostgreSQL start in recovery, and stay there.
pub(crate) const SIGNAL: &str = "standby.signal";

/// Stands for it while it is away for a recovery in single-user mode.
pub(crate) const LIFTED: &str = "primacy-standby.signal";

/// Lies in the copy of a former primary until what that hadn't archived is kept.
pub(crate) const UNKEPT: &str = "primacy-unkept";

/// Lies beside what is being made, and says that it is ours, and where it has tablespaces.
pub(crate) const MAKING: &str = "primacy-making";

/// What is found where the data directory should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDirState {
    /// Nothing, or an empty folder.
    Absent,
    /// Something that is not to be touched.
    Foreign(ForeignData),
    /// A data directory without the parts that every complete one has.
    Incomplete(String),
    /// A complete one.
    Present(DataDirInfo),
}

/// Why it is not to be touched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignData {
    /// Not a data directory.
    NotPostgres,
    /// Of another major version.
    OtherVersion,
}

impl fmt::Display for ForeignData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ForeignData::NotPostgres => {
                "there are files, but it is no data directory of PostgreSQL: move them away, or name another place in \
                 postgresql.data_dir. Nothing was touched"
            }
            ForeignData::OtherVersion => {
                "the data is of another major version than the programs in postgresql.bin_dir: name those of its \
                 version there, or upgrade the data yourself. Nothing was touched"
            }
        })
    }
}

/// A complete data directory, at rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDirInfo {
    /// The system identifier.
    pub system_id: u64,
    /// The end of the last complete record.
    pub position: Position,
    /// Shut down in order.
    pub clean: bool,
    /// `standby.signal` is there, or what stands for it.
    pub signal: bool,
    /// The history of the position's timeline.
    pub forks: TimelineHistory,
}

impl Postgres {
    /// Looks at the data directory; PostgreSQL is not running.
    ///
    /// # Errors
    /// If it can't be read.
    pub async fn inspect(&self, by: Instant) -> Result<DataDirState, Error> {
        let dir = &self.setup().data_dir;
        if is_empty(dir)? {
            return Ok(DataDirState::Absent);
        }
        let Some(version) = version_of(dir)? else {
            return Ok(DataDirState::Foreign(ForeignData::NotPostgres));
        };
        if !files::is_there(&self.setup().control_path())? {
            return Ok(DataDirState::Incomplete("there is no pg_control".to_owned()));
        }
        if version != self.major(by).await? {
            return Ok(DataDirState::Foreign(ForeignData::OtherVersion));
        }
        let control = match self.setup().intact_control(by).await? {
            Ok(control) => control,
            Err(damage) => return Ok(DataDirState::Incomplete(format!("pg_control is damaged: {damage}"))),
        };
        let position = self.setup().wal_end(&control, by).await?;
        Ok(DataDirState::Present(DataDirInfo {
            system_id: control.system_id,
            position,
            clean: control.clean,
            signal: self.setup().is_standby()?,
            forks: self.setup().forks(position.timeline)?,
        }))
    }

    /// The major version of the binaries. They are asked once, until they change: that takes longer than all the rest of a
    /// look, and a primary that has crashed is looked at before it is started again.
    async fn major(&self, by: Instant) -> Result<String, Error> {
        let program = fs::metadata(self.setup().bin_dir.join("postgres"));
        let changed = program.and_then(|file| file.modified()).ok();
        let known = self.known().binaries.clone();
        if let Some((_, major)) = known.filter(|(at, _)| Some(*at) == changed) {
            return Ok(major);
        }
        let major = crate::Version::of_binaries(&self.setup().bin_dir, by).await?.to_string();
        self.known().binaries = changed.map(|at| (at, major.clone()));
        Ok(major)
    }

    /// Makes a data directory.
    ///
    /// # Errors
    /// If there is one already, or `initdb` fails; nothing is at its place then.
    pub async fn initdb(&self, identity: &Value, by: Instant) -> Result<(), Error> {
        let new = self.new_dir(by).await?;
        let options = self.setup().with_wal_dir(&self.setup().initdb, &self.setup().basebackup)?;
        let password = self.setup().run_dir.join("initdb.password");
        let superuser = &self.setup().superuser;
        let mut initdb = self.setup().program("initdb").arg("-D").arg(&new);
        initdb = initdb
            .arg("--username")
            .arg(&superuser.name)
            .args(["--auth-local=peer", "--auth-host=scram-sha-256"]);
        if let Some(words) = &superuser.password {
            files::replace(&password, words.as_bytes())?;
            initdb = initdb.arg("--pwfile").arg(&password);
        }
        let made = initdb.args(options).run(by).await;
        files::remove(&password)?;
        made?;
        self.write_bootstrap_hba(&new)?;
        self.finish(&new, identity)
    }

    /// Where a data directory is to be made: in a folder of ours beside the one it will be. Those of dead orders are
    /// cleared away.
    pub(crate) async fn new_dir(&self, by: Instant) -> Result<PathBuf, Error> {
        let dir = &self.setup().data_dir;
        if !is_empty(dir)? {
            return Err(Error::Unfit(format!("{} is not empty", dir.display())));
        }
        let (parent, prefix) = beside(dir, ".new-")?;
        fs::create_dir_all(&parent).map_err(Error::io(format!("make {}", parent.display())))?;
        self.finish_moving()?;
        self.vacate_wal_dir().await?;
        clear_away(&parent, &prefix, by).await?;
        for number in std::process::id().. {
            let folder = parent.join(format!("{prefix}{number}"));
            match DirBuilder::new().mode(0o700).create(&folder) {
                Ok(()) => {
                    files::replace(&folder.join(MAKING), b"")?;
                    return Ok(folder.join("data"));
                }
                Err(taken) if taken.kind() == ErrorKind::AlreadyExists => {}
                Err(why) => {
                    return Err(Error::Io { what: format!("make {}", folder.display()), why });
                }
            }
        }
        Err(Error::Unfit(format!("there is no free name beside {}", dir.display())))
    }

    /// Puts a finished data directory in its place: from here on it is complete, or it isn't there.
    pub(crate) fn finish(&self, new: &Path, identity: &Value) -> Result<(), Error> {
        files::replace(&new.join(IDENTITY), identity.to_string().as_bytes())?;
        let dir = &self.setup().data_dir;
        // From here on its own links tell where it has tablespaces, and in its place nobody clears them away.
        files::replace(&new.with_file_name(MAKING), b"")?;
        fs::rename(new, dir).map_err(Error::io(format!("put {} in its place", new.display())))?;
        files::sync_parent(dir)?;
        // Only the marker is left in there; if it can't be removed now, it goes with the next copy.
        drop(new.parent().map(fs::remove_dir_all));
        self.setup().forget_wal_dir()
    }

    /// What the agent wrote about this copy of the data; none if nothing, or nothing readable.
    pub fn identity(&self) -> Option<Value> {
        let text = fs::read_to_string(self.setup().data_dir.join(IDENTITY)).ok()?;
        serde_json::from_str(&text).ok()
    }

    /// Makes durable what describes this copy of the data.
    ///
    /// # Errors
    /// As [`files::replace`].
    pub async fn set_identity(&self, identity: &Value) -> Result<(), Error> {
        files::persist(self.setup().data_dir.join(IDENTITY), identity.to_string().into_bytes()).await
    }
}

impl Settings {
    /// Whether what is at rest was a standby.
    pub(crate) fn is_standby(&self) -> Result<bool, Error> {
        Ok(files::is_there(&self.data_dir.join(SIGNAL))? || files::is_there(&self.data_dir.join(LIFTED))?)
    }

    /// A connection string for another member. It appears in process lists and logs, so the password is in a file.
    pub(crate) fn conninfo_of(&self, user: &User, application: &str, source: &Upstream) -> String {
        let mut words = vec![
            ("host", source.host.clone()),
            ("port", source.port.to_string()),
            ("user", user.name.clone()),
            ("application_name", application.to_owned()),
            ("connect_timeout", "5".to_owned()),
        ];
        words.extend(user.connection.iter().cloned());
        if user.password.is_some() {
            words.push(("passfile", self.passfile().to_string_lossy().into_owned()));
        }
        conninfo(&words)
    }

    fn passfile(&self) -> PathBuf {
        self.run_dir.join("replication.pgpass")
    }

    /// The file that [`Settings::conninfo_of`] names, for this user alone.
    pub(crate) fn write_passfile(&self) -> Result<(), Error> {
        let escaped = |text: &str| text.replace('\\', "\\\\").replace(':', "\\:");
        let lines = [&self.replication, &self.rewind, &self.superuser].into_iter().filter_map(|user| {
            let password = user.password.as_ref()?;
            Some(format!("*:*:*:{}:{}\n", escaped(&user.name), escaped(password)))
        });
        files::replace(&self.passfile(), lines.collect::<String>().as_bytes())
    }
}

/// How to connect, as libpq takes it.
pub fn conninfo(words: &[(&str, String)]) -> String {
    let quoted = |value: &str| value.replace('\\', "\\\\").replace('\'', "\\'");
    words.iter().map(|(key, value)| format!("{key}='{}'", quoted(value))).collect::<Vec<_>>().join(" ")
}

/// Says on the board how much is copied. Nothing else that is said is about progress.
pub(crate) fn hear_copied(line: &str, work: &mut Work) -> bool {
    let Some((done, total)) = copied(line) else { return false };
    work.tell(|progress| (progress.done_bytes, progress.total_bytes) = (done, Some(total)));
    true
}

/// Clears away what dead orders had begun, and only that.
async fn clear_away(parent: &Path, prefix: &str, by: Instant) -> Result<(), Error> {
    let entries = fs::read_dir(parent).map_err(Error::io(format!("read {}", parent.display())))?;
    for entry in entries.flatten() {
        let (name, folder) = (entry.file_name(), entry.path());
        let Some(number) = name.to_str().and_then(|name| name.strip_prefix(prefix)) else { continue };
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if !is_folder || number.parse::<u32>().is_err() || !folder.join(MAKING).is_file() {
            tracing::warn!(path = %folder.display(), "leaves alone what no order of ours has begun");
            continue;
        }
        leftovers::kill(&folder.join("data"), by).await?;
        let noted = files::read(&folder.join(MAKING))?.and_then(|text| serde_json::from_str(&text).ok());
        let noted: Vec<PathBuf> = noted.unwrap_or_default();
        let removed = spawn_blocking(move || {
            elsewhere::clear(&folder.join("data"), &noted)?;
            // The marker goes last.
            match fs::remove_dir_all(folder.join("data")) {
                Err(why) if why.kind() != ErrorKind::NotFound => Err(why),
                Ok(()) | Err(_) => fs::remove_dir_all(&folder),
            }
        });
        let removed = removed.await.unwrap_or_else(|panic| Err(panic.into()));
        removed.map_err(Error::io("clear away an unfinished copy"))?;
    }
    Ok(())
}

/// What the data directory says of its version; none if it says nothing, as no data directory does. Whatever else it
/// says is no version of ours.
fn version_of(dir: &Path) -> Result<Option<String>, Error> {
    let path = dir.join("PG_VERSION");
    match fs::read(&path) {
        Ok(bytes) => {
            Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned()).filter(|said| !said.is_empty()))
        }
        Err(why) if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(why) => Err(Error::Io { what: format!("read {}", path.display()), why }),
    }
}

/// The folder that holds the data directory, and how names beside it begin.
pub(crate) fn beside(dir: &Path, what: &str) -> Result<(PathBuf, String), Error> {
    let name = dir.file_name().map(OsStr::to_string_lossy);
    match (dir.parent(), name) {
        (Some(parent), Some(name)) => Ok((parent.to_owned(), format!("{name}{what}"))),
        (_, _) => Err(Error::Unfit(format!("{} is no place for a data directory", dir.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_connection_string_names_the_file_of_the_password_alone() {
        let run_dir = std::env::temp_dir().join(format!("primacy-passfile-{}", std::process::id()));
        fs::create_dir_all(&run_dir).unwrap();
        let connection = vec![("sslmode", "verify-full".to_owned())];
        let replication = User { name: "re:pl".into(), password: Some(r"p:'\ w".into()), connection };
        let settings = Settings { run_dir: run_dir.clone(), replication, ..Settings::default() };
        let conninfo =
            settings.conninfo_of(&settings.replication, "a", &Upstream { host: "h".into(), port: 1 });
        assert!(conninfo.contains("replication.pgpass'") && !conninfo.contains('\\'), "{conninfo}");
        assert!(conninfo.contains(" sslmode='verify-full'"), "{conninfo}");
        settings.write_passfile().unwrap();
        let line = fs::read_to_string(settings.passfile()).unwrap();
        assert_eq!(line, "*:*:*:re\\:pl:p\\:'\\\\ w\n");
        let mode = fs::metadata(settings.passfile()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        fs::remove_dir_all(&run_dir).unwrap();
    }
}
