//! Runs the user's `restore_command` outside the server.

use crate::error::Error;
use crate::settings::Settings;
use std::fs;
use std::path::Path;
use tokio::time::Instant;

/// The value of `%r`, the oldest segment that is still needed. PostgreSQL passes the same value when it does not know, so the
/// command removes nothing from the archive.
const NO_RESTART_POINT: &str = "000000000000000000000000";

/// A higher exit code means that the shell could not run the command or that a signal ended it, not that the file is missing.
const CODE_MAX: i32 = 125;

impl Settings {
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
        let code = self.command("restore_command", &line).code(deadline).await;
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

#[cfg(test)]
mod tests {
    use super::expand_placeholders;

    #[test]
    fn expands_placeholders_like_postgresql() {
        let line = expand_placeholders("a %f '%p' %r 100%% %x %", "F", "/p");
        assert_eq!(line, "a F '/p' 000000000000000000000000 100% %x %");
    }
}
