//! Finds out whether the archive has a file.

use crate::archive::config::{Archive, blocking};
use crate::archive::restore::expand_placeholders;
use crate::error::Error;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// The subcommands with which pgBackRest and WAL-G archive a file, each with the one that fetches it.
const COUNTERPARTS: [(&str, &str); 2] = [("archive-push", "archive-get"), ("wal-push", "wal-fetch")];

/// The tools whose exit code distinguishes a missing file from a failure.
const PRECISE_TOOLS: [&str; 3] = ["pgbackrest", "barman", "wal-g"];

/// An incomplete file in the archive that is unchanged for this long is no longer being written.
const ABANDONED: std::time::Duration = std::time::Duration::from_secs(10);

/// The state of a file in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The archived file equals the local file.
    Identical,
    /// The archived file exists, and the local file differs or does not exist.
    Different,
    /// The archive has no such file. Some commands report an unreachable archive in the same way.
    Absent,
    /// The archive cannot be read.
    Unknown,
}

impl Lookup {
    /// Whether the archive has a file of that name.
    pub fn exists(self) -> bool {
        matches!(self, Lookup::Identical | Lookup::Different)
    }
}

/// A way to read from the archive.
#[derive(Debug, PartialEq, Eq)]
enum Reader {
    Command(String),
    Directory(PathBuf),
}

impl Archive {
    /// Whether `restore_command` is set, or can be derived from `archive_command`.
    pub fn is_readable(&self) -> bool {
        self.reader().is_some()
    }

    /// The command or the directory through which the archive is read.
    pub fn location(&self) -> Option<String> {
        self.reader().map(|reader| match reader {
            Reader::Command(command) => command,
            Reader::Directory(path) => path.display().to_string(),
        })
    }

    /// Fetches a file from the archive and compares it with the one in the spool or in `pg_wal`.
    pub async fn look_up(&self, name: &str, deadline: Instant) -> Lookup {
        self.fetch(name, deadline).await.unwrap_or_else(|error| {
            tracing::debug!(%error, name, "could not read from the WAL archive");
            Lookup::Unknown
        })
    }

    /// Like [`look_up`](Self::look_up), for a segment that may be incomplete on either side. The beginning of the local segment, as
    /// `pg_receivewal` or an interrupted copy leaves it, counts as absent.
    pub async fn look_up_beginning(&self, name: &str, deadline: Instant) -> Lookup {
        let spool = self.postgres.unarchived_dir().into_iter();
        let paths: Vec<_> =
            spool.chain([self.postgres.setup().wal_dir()]).map(|dir| dir.join(name)).collect();
        let compare = move |fetched: &Path| {
            let files = paths.iter().find_map(|path| open(path).ok()).zip(open(fetched).ok());
            Ok(files.and_then(|(ours, theirs)| compare(ours, theirs).ok()).unwrap_or(Lookup::Unknown))
        };
        self.with_file(name, compare, deadline)
            .await
            .map_or(Lookup::Unknown, |it| it.unwrap_or(Lookup::Absent))
    }

    /// Renames the remains of an interrupted `cp`, which a command that refuses to overwrite would never replace.
    /// The archived file must be a proper prefix of the spooled one, and must have stopped growing.
    pub async fn rename_truncated(&self, name: &str, deadline: Instant) {
        let (Some(Reader::Directory(directory)), Ok(spool)) =
            (derived(&self.command), self.postgres.unarchived_dir())
        else {
            return;
        };
        let archived = directory.join(name);
        let local = spool.join(name);
        let aside = directory.join(format!("{name}.truncated"));
        let rename = primacy_os::spawn_blocking(move || {
            let file = archived.metadata()?;
            let idle = file.modified()?.elapsed().is_ok_and(|age| age >= ABANDONED);
            if idle && file.len() < local.metadata()?.len() && starts_with(&local, &archived)? {
                std::fs::rename(archived, &aside)?;
                tracing::warn!(path = %aside.display(), "renamed a truncated file in the archive; archiving it again");
            }
            io::Result::Ok(())
        });
        // A failure is ignored here, because the caller keeps reporting the archived file while it differs
        // from the local one.
        drop(tokio::time::timeout_at(deadline, rename).await);
    }

    /// The contents of an archived file; `None` if the archive has no such file.
    ///
    /// # Errors
    /// If the archive cannot be read, as for [`Lookup::Unknown`].
    pub async fn read(&self, name: &str, deadline: Instant) -> Result<Option<Vec<u8>>, Error> {
        let read = |path: &Path| std::fs::read(path).map_err(Error::io(format!("read {}", path.display())));
        self.with_file(name, read, deadline).await
    }

    fn reader(&self) -> Option<Reader> {
        let command = self.restore_command.clone().or_else(|| self.postgres.setup().restore_command.clone());
        command.map(Reader::Command).or_else(|| derived(&self.command))
    }

    async fn fetch(&self, name: &str, deadline: Instant) -> Result<Lookup, Error> {
        let local =
            [self.postgres.unarchived_dir()?, self.postgres.setup().wal_dir()].map(|dir| dir.join(name));
        let compare =
            move |fetched: &Path| Ok(local.iter().any(|local| equal(local, fetched).unwrap_or(false)));
        Ok(match self.with_file(name, compare, deadline).await? {
            Some(true) => Lookup::Identical,
            Some(false) => Lookup::Different,
            None => Lookup::Absent,
        })
    }

    /// Fetches a file and passes its path to `examine`; `None` if the archive has no such file.
    async fn with_file<T: Send + 'static>(
        &self,
        name: &str,
        examine: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
        deadline: Instant,
    ) -> Result<Option<T>, Error> {
        let reader = self.reader().ok_or_else(|| Error::Unfit("restore_command is not set".to_owned()))?;
        let failed = |words: String| Error::Program { program: "restore_command", words };
        let stage = self.stage().await?;
        let directory = match &reader {
            Reader::Directory(directory) => directory.clone(),
            Reader::Command(command) => {
                let line = expand_placeholders(command, name, &format!("{}/{name}", stage.relative));
                match self.run("restore_command", &line, deadline).await? {
                    Some(0) => stage.directory.clone(),
                    Some(code) if reports_absence(command, code) => return Ok(None),
                    Some(code) => return Err(failed(format!("exit code {code}"))),
                    None => return Err(failed("terminated by a signal".to_owned())),
                }
            }
        };
        let fetched = directory.join(name);
        let examined = blocking(move || match fetched.metadata() {
            Err(why) if why.kind() == io::ErrorKind::NotFound && directory.is_dir() => Ok(None),
            Err(why) => Err(Error::Io { what: format!("access {}", fetched.display()), why }),
            // A pipeline may succeed with empty output for a missing file.
            Ok(file) if file.len() == 0 && matches!(reader, Reader::Command(_)) => {
                Err(failed("it fetched an empty file".to_owned()))
            }
            Ok(_) => examine(&fetched).map(Some),
        });
        tokio::time::timeout_at(deadline, examined)
            .await
            .map_err(|_| Error::TimedOut("read from the archive"))?
    }
}

/// Whether `command` means by this exit code that the archive has no such file. PostgreSQL takes every code up to 125 for that, and
/// commands differ: a shell's failed redirection gives 2, `curl` 22, `rsync` 23, and WAL-G 74.
fn reports_absence(command: &str, code: i32) -> bool {
    let mut programs = command.split_whitespace().filter_map(|word| word.rsplit('/').next());
    let is_precise = programs.any(|name| PRECISE_TOOLS.iter().any(|tool| name.starts_with(tool)));
    if is_precise { [1, 74].contains(&code) } else { code <= 125 }
}

/// Recognises a command that ends with pgBackRest or WAL-G, or with a plain copy into a local directory.
fn derived(command: &str) -> Option<Reader> {
    let (head, last) = command.rsplit_once(' ')?;
    let last = last.trim_matches(['"', '\'']);
    if last == "%p" && !head.contains("%p") && !head.contains("%f") {
        let (push, get) = COUNTERPARTS.iter().find(|(push, _)| head.split(' ').any(|word| word == *push))?;
        let words: Vec<_> = head.split(' ').map(|word| if word == *push { get } else { word }).collect();
        return Some(Reader::Command(format!("{} %f %p", words.join(" "))));
    }
    let copies = ["cp %p ", "cp \"%p\" ", "cp '%p' "]
        .iter()
        .any(|copy| format!(" {command}").contains(&format!(" {copy}")));
    let directory = last.strip_suffix("/%f").filter(|directory| copies && directory.starts_with('/'))?;
    Some(Reader::Directory(directory.into()))
}

fn open(path: &Path) -> io::Result<BufReader<File>> {
    File::open(path).map(BufReader::new)
}

/// Reads both in pieces, because a segment may have up to 1 GB.
fn compare(mut local: impl BufRead, mut archived: impl BufRead) -> io::Result<Lookup> {
    skip_common_prefix(&mut local, &mut archived)?;
    if local.fill_buf()?.is_empty() && archived.fill_buf()?.is_empty() {
        return Ok(Lookup::Identical);
    }
    skip_common_prefix(&mut BufReader::new(io::repeat(0)), &mut archived)?;
    Ok(if archived.fill_buf()?.is_empty() { Lookup::Absent } else { Lookup::Different })
}

fn equal(first: &Path, second: &Path) -> io::Result<bool> {
    Ok(first.metadata()?.len() == second.metadata()?.len() && starts_with(first, second)?)
}

/// Whether `second` is a prefix of `first`.
fn starts_with(first: &Path, second: &Path) -> io::Result<bool> {
    let mut second = open(second)?;
    skip_common_prefix(&mut open(first)?, &mut second)?;
    Ok(second.fill_buf()?.is_empty())
}

/// Advances both readers to their first difference, or to the end of one of them.
fn skip_common_prefix(first: &mut impl BufRead, second: &mut impl BufRead) -> io::Result<()> {
    loop {
        let left = first.fill_buf()?;
        let right = second.fill_buf()?;
        let length = left.len().min(right.len());
        let same = if left[..length] == right[..length] {
            length
        } else {
            left.iter().zip(right).take_while(|(left, right)| left == right).count()
        };
        if same == 0 {
            return Ok(());
        }
        first.consume(same);
        second.consume(same);
    }
}

#[cfg(test)]
mod tests {
    use super::{Lookup, Reader, compare, derived, reports_absence};

    #[test]
    fn the_beginning_of_a_segment_is_no_other_version() {
        use Lookup::{Absent, Different, Identical};
        let archived = [&b"abcd"[..], b"ab\0\0", b"ab", b"abx\0", b"ab\0d", b"abcde"];
        for piece in 1..=5 {
            let read = |bytes| std::io::BufReader::with_capacity(piece, bytes);
            let found = archived.map(|archived| compare(&b"abcd"[..], read(archived)).unwrap());
            assert_eq!(found, [Identical, Absent, Absent, Different, Different, Different], "{piece}");
        }
    }

    #[test]
    fn any_failure_means_a_missing_file_unless_the_tool_says_more() {
        assert!(reports_absence("gunzip < /var/lib/barman/%f.gz > %p", 2));
        assert!(reports_absence("rsync backup:/wal/%f %p", 23));
        assert!(!reports_absence("/no/such/tool %f %p", 127));
        assert!(reports_absence("envdir /e wal-g wal-fetch %f %p", 74));
        assert!(!reports_absence("/usr/bin/pgbackrest archive-get %f %p", 103));
        assert!(!reports_absence("barman-wal-restore backup main %f %p", 2));
    }

    #[test]
    fn a_reader_is_derived_only_from_well_known_commands() {
        let command = |line: &str| Some(Reader::Command(line.to_owned()));
        assert_eq!(
            derived("pgbackrest --stanza=a archive-push %p"),
            command("pgbackrest --stanza=a archive-get %f %p")
        );
        assert_eq!(derived("envdir /e wal-g wal-push \"%p\""), command("envdir /e wal-g wal-fetch %f %p"));
        assert_eq!(derived("test ! -f /a/%f && cp %p /a/%f"), Some(Reader::Directory("/a".into())));
        for other in
            ["cp %p /a/%f && wal-g wal-push %p", "gzip < %p > /a/%f", "scp %p host:/a/%f", "push %p", ""]
        {
            assert_eq!(derived(other), None, "{other}");
        }
    }
}
