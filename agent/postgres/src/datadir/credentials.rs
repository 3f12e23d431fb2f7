//! A copy of the certificates, keys and keytabs that are in the data directory, for the clone after that was emptied by hand.
//! The member would otherwise serve with those of its source.

use crate::datadir::host_files::HostFiles;
use crate::error::Error;
use crate::names::CREDENTIALS;
use crate::settings::Settings;
use crate::util::dirs::remove_entry;
use crate::util::files;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use primacy_os::format;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// The contents of the file [`CREDENTIALS`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Copies {
    /// By path relative to the data directory.
    files: BTreeMap<PathBuf, Credential>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Credential {
    /// The contents in base64.
    Content(String),
    /// The target of a symbolic link that leaves the data directory.
    Link(PathBuf),
}

impl Settings {
    fn credential_copies(&self) -> Copies {
        let text = fs::read(self.run_dir.join(CREDENTIALS)).unwrap_or_default();
        format::decode(&text).unwrap_or_default()
    }

    /// Updates the copies. Those of files that are gone are dropped only if `forget`.
    pub(crate) fn copy_credentials(&self, host: &HostFiles, forget: bool) -> Result<(), Error> {
        let before = self.credential_copies();
        let mut copies = if forget { Copies::default() } else { before.clone() };
        copies.files.extend(host.credentials.iter().filter_map(|path| read(&self.data_dir, path)));
        if copies == before {
            return Ok(());
        }
        let text = format::encode(&copies).map_err(|why| Error::io("copy the credentials")(why.into()))?;
        files::replace(&self.run_dir.join(CREDENTIALS), &text)
    }

    /// Puts the copies into `new`, the clone or restored backup that is about to become the data directory. `kept` is the
    /// directory with the host's files. Warns if the server is going to use the private key of its source.
    pub(crate) fn restore_credentials(&self, new: &Path, kept: &Path) -> Result<(), Error> {
        let mut copies = self.credential_copies().files;
        let host = HostFiles::of(if kept.join("postgresql.conf").exists() { kept } else { new });
        let is_own =
            |key: &PathBuf| kept.join(key).exists() || copies.keys().any(|path| key.starts_with(path));
        if let Some(key) = host.key.filter(|key| new.join(key).exists() && !is_own(key)) {
            tracing::warn!(
                path = %self.data_dir.join(key).display(),
                "this host has no TLS key of its own, so it uses the one that was copied with the data; replace the key and \
                 the certificate unless all members share them"
            );
        }
        copies.retain(|path, _| kept.join(path).symlink_metadata().is_err());
        for (relative, credential) in copies {
            let path = new.join(&relative);
            // A link in a restored backup may lead to files that are not the data directory's.
            for link in relative.ancestors().map(|it| new.join(it)).filter(|it| it != new && it.is_symlink())
            {
                files::remove(&link)?;
            }
            let failed = || Error::io(format!("restore {}", path.display()));
            DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name("")).map_err(failed())?;
            remove_entry(&path)?;
            match credential {
                Credential::Link(target) => symlink(target, &path).map_err(failed())?,
                Credential::Content(text) => {
                    files::replace(&path, &BASE64_STANDARD.decode(text).unwrap_or_default())?
                }
            }
            // PostgreSQL refuses a key that the group can read, even in a data directory with group access.
            if !path.is_symlink() {
                fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).map_err(failed())?;
            }
            files::sync_parent(&path)?;
            tracing::info!(path = %self.data_dir.join(relative).display(), "restored a file of this host that was deleted");
        }
        Ok(())
    }
}

/// The credential at `path` in `dir`, or the link on that path that leaves `dir`.
fn read(dir: &Path, path: &Path) -> Option<(PathBuf, Credential)> {
    let real = dir.canonicalize().ok()?;
    let leaves = |it: &&Path| dir.join(it).canonicalize().is_ok_and(|target| !target.starts_with(&real));
    if let Some(link) = path.ancestors().filter(leaves).last() {
        return Some((link.to_owned(), Credential::Link(fs::read_link(dir.join(link)).ok()?)));
    }
    let content = dir.join(path).is_file().then(|| fs::read(dir.join(path)))?.ok()?;
    Some((path.to_owned(), Credential::Content(BASE64_STANDARD.encode(content))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_released_file() {
        let file = include_bytes!("../../../fixtures/v1-0.2.0/data.run/credentials.json");
        let copies: Copies = format::decode(file).unwrap();
        assert_eq!(format::encode(&copies).unwrap(), file.trim_ascii_end());
    }
}
