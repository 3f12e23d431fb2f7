//! A log file that is rotated by size.

use crate::settings::LogFiles;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};

const FILE_NAME: &str = "primacy.log";

/// Writes `primacy.log`, and keeps older files as `primacy.log.1` (the newest) and so on. Each write must be one whole
/// line, so that no line is split between files.
pub(super) struct RotatingFile {
    settings: LogFiles,
    file: File,
    bytes: u64,
}

impl RotatingFile {
    pub(super) fn open(settings: &LogFiles) -> std::io::Result<RotatingFile> {
        fs::create_dir_all(&settings.dir)?;
        let mode = settings.mode.unwrap_or(0o666);
        let file = File::options().create(true).append(true).mode(mode).open(settings.dir.join(FILE_NAME))?;
        if settings.mode.is_some() {
            // This fails for a writable file of another user, which is still usable.
            let _ = file.set_permissions(fs::Permissions::from_mode(mode));
        }
        let bytes = file.metadata()?.len();
        Ok(RotatingFile { settings: settings.clone(), file, bytes })
    }

    fn rotate(&mut self) -> std::io::Result<()> {
        let name = |number: usize| match number {
            0 => self.settings.dir.join(FILE_NAME),
            _ => self.settings.dir.join(format!("{FILE_NAME}.{number}")),
        };
        for number in (0..self.settings.count).rev().filter(|number| name(*number).exists()) {
            fs::rename(name(number), name(number + 1))?;
        }
        *self = RotatingFile::open(&self.settings)?;
        Ok(())
    }
}

impl Write for RotatingFile {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let full = self.bytes > 0 && self.bytes + line.len() as u64 > self.settings.bytes;
        if full && self.settings.count > 0 && self.settings.bytes > 0 {
            // If rotation fails, the file keeps growing. Resetting the count postpones the next attempt.
            self.rotate().unwrap_or_else(|_| self.bytes = 0);
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotates_and_limits_file_count() {
        let dir = std::env::temp_dir().join(format!("primacy-log-{}", std::process::id()));
        let settings = LogFiles { dir: dir.clone(), count: 2, bytes: 12, mode: Some(0o660) };
        let mut log = RotatingFile::open(&settings).expect("a file");
        for line in ["one\n", "two\n", "three\n", "four\n", "and a long five\n", "six\n", "seven\n"] {
            log.write_all(line.as_bytes()).expect("written");
        }
        drop(log);
        let mut log = RotatingFile::open(&settings).expect("reopened");
        log.write_all(b"eight\n").expect("written");
        let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
        let files = ["", ".1", ".2", ".3"].map(|number| read(&format!("{FILE_NAME}{number}")));
        assert_eq!(files, ["eight\n", "six\nseven\n", "and a long five\n", ""]);
        assert_eq!(dir.join(FILE_NAME).metadata().expect("a file").permissions().mode() & 0o777, 0o660);
        fs::remove_dir_all(dir).expect("removed");
    }
}
