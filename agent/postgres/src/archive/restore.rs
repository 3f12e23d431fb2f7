//! Runs the user's `restore_command` and `archive_command` outside the server.

use crate::error::Error;
use crate::settings::Settings;
use crate::util::child_process::Program;
use std::fs;
use std::path::Path;
use tokio::time::Instant;

/// The value of `%r`, the oldest segment that is still needed. PostgreSQL passes the same value when it does not know, so the
/// command removes nothing from the archive.
const NO_RESTART_POINT: &str = "000000000000000000000000";

/// A higher exit code means that the shell could not run the command or that a signal ended it, not that the file is missing.
const CODE_MAX: i32 = 125;

impl Settings {
    /// Prepares `archive_command` or `restore_command`, with its placeholders expanded, to transfer one file and no other. It runs in
    /// `environment`, or else in the agent's.
    pub(crate) fn single_file_command(
        &self,
        name: &'static str,
        line: &str,
        environment: Option<&[(String, String)]>,
    ) -> Program {
        let mut line = without_async_options(line);
        if name == "restore_command" {
            // A wrapper such as `envdir` can override the variables below, so also end the processes that the command leaves in its
            // process group. The line break ends a comment in the command.
            line = format!("( {line}\n); code=$?; trap '' TERM; kill -s TERM -- -$$; exit $code");
        }
        let mut program = self.command(name, &line);
        if let Some(environment) = environment {
            program = program.environment(environment);
        }
        if !line.contains("--spool-path") {
            // A second asynchronous pgBackRest would delete the status files that PostgreSQL's own command waits for.
            program = program.env("PGBACKREST_ARCHIVE_ASYNC", "n");
        }
        // WAL-G would download the following segments in the background, or upload other segments that are marked as ready.
        let program = program.env("WALG_DOWNLOAD_CONCURRENCY", "1").env("WALG_UPLOAD_CONCURRENCY", "1");
        program.env("PGDATA", &self.data_dir.to_string_lossy())
    }

    /// Runs `restore_command` for a segment; `path` may be relative to the data directory. Returns whether it was found.
    pub(crate) async fn restore_segment(
        &self,
        command: &str,
        name: &str,
        path: &Path,
        bytes: u64,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let line = expand_placeholders(command, name, &path.to_string_lossy());
        let code = self.single_file_command("restore_command", &line, None).code(deadline).await;
        let found = fs::metadata(self.data_dir.join(path)).map(|file| file.len());
        match (code?, found) {
            (Some(0), Ok(length)) if length == bytes => Ok(true),
            (Some(0), Ok(length)) => Err(Error::Unfit(format!(
                "restore_command fetched {length} bytes of {name} instead of {bytes}"
            ))),
            (Some(code), _) if (0..=CODE_MAX).contains(&code) => Ok(false),
            (code, _) => {
                let words =
                    code.map_or("terminated by a signal".to_owned(), |code| format!("exit code {code}"));
                Err(Error::Program { program: "restore_command", words })
            }
        }
    }
}

/// Expands `%f`, `%p`, `%r` and `%%` in an archive or restore command, as PostgreSQL does.
pub(crate) fn expand_placeholders(command: &str, file: &str, path: &str) -> String {
    let mut line = String::new();
    let mut characters = command.chars();
    while let Some(character) = characters.next() {
        let next = if character == '%' { characters.next() } else { None };
        match (character, next) {
            ('%', Some('f')) => line.push_str(file),
            ('%', Some('p')) => line.push_str(path),
            ('%', Some('r')) => line.push_str(NO_RESTART_POINT),
            ('%', Some('%')) => line.push('%'),
            (character, next) => line.extend([character].into_iter().chain(next)),
        }
    }
    line
}

/// Removes the options of pgBackRest's asynchronous mode, if that needs no parsing of shell syntax.
fn without_async_options(line: &str) -> String {
    let is_plain =
        |path: &str| path.chars().all(|letter| letter.is_alphanumeric() || "/._-$".contains(letter));
    let is_option = |word: &str| {
        matches!(word, "--archive-async" | "--archive-async=y")
            || word.strip_prefix("--spool-path=").is_some_and(is_plain)
    };
    let stripped = line.split(' ').filter(|word| !is_option(word)).collect::<Vec<_>>().join(" ");
    if line.contains("pgbackrest") && !stripped.contains("--spool-path") { stripped } else { line.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::{expand_placeholders, without_async_options};

    #[test]
    fn only_plain_options_of_pgbackrest_are_removed() {
        let line = "pgbackrest --archive-async --spool-path=/s archive-push 'a  b'";
        assert_eq!(without_async_options(line), "pgbackrest archive-push 'a  b'");
        for line in ["pgbackrest --archive-async --spool-path='/s t'", "other --spool-path=/s"] {
            assert_eq!(without_async_options(line), line);
        }
    }

    #[test]
    fn expands_placeholders_like_postgresql() {
        let line = expand_placeholders("a %f '%p' %r 100%% %x %", "F", "/p");
        assert_eq!(line, "a F '/p' 000000000000000000000000 100% %x %");
    }
}
