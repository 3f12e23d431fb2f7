//! Maintains the files that pass credentials to libpq: `postgresql.pgpass`, and decrypted client keys for `sslpassword`.
//!
//! libpq takes `sslpassword` from a connection string, which would show it in process lists and in PostgreSQL's log. The
//! agent decrypts the key into its run directory instead.

use anyhow::{Context as _, ensure};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Address, Login, Settings};
use primacy_os::files;
use primacy_os::spawn_blocking;
use primacy_store::records::directory::Directory;
use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How often the files are compared with renewed keys and with the members' addresses.
const INTERVAL: Duration = Duration::from_secs(5);

/// Writes the decrypted keys, and starts the task that keeps all files current.
pub async fn start(live: LiveSettings, directory: Directory, run_dir: PathBuf) {
    refresh_keys(&live.get(), &run_dir).await;
    spawn_permanent(async move {
        let mut reported = Vec::new();
        loop {
            let settings = live.get();
            let run_dir = run_dir.clone();
            let has_key_password =
                settings.postgres.logins().iter().any(|login| login.key_password.is_some());
            if has_key_password || settings.postgres.programs.pgpass.is_some() {
                let servers =
                    directory.get().last_seen.values().filter_map(|member| member.address()).collect();
                let problems = spawn_blocking(move || write_all(&settings, &run_dir, servers)).await;
                let problems = problems.unwrap_or_default();
                problems
                    .iter()
                    .filter(|new| !reported.contains(*new))
                    .for_each(|new| tracing::warn!("{new}"));
                reported = problems;
            }
            primacy_member::host::clock::tick(INTERVAL).await;
        }
    });
}

/// Writes or removes the decrypted keys. The task of [`start`] reports any failure.
pub(crate) async fn refresh_keys(settings: &Settings, run_dir: &Path) {
    let settings = Arc::new(settings.clone());
    let run_dir = run_dir.to_owned();
    let _ = spawn_blocking(move || write_keys(&settings, &run_dir)).await;
}

fn write_all(settings: &Settings, run_dir: &Path, servers: BTreeSet<Address>) -> Vec<String> {
    let mut problems = write_keys(settings, run_dir);
    if let Some(path) = &settings.postgres.programs.pgpass
        && let Err(error) = write_pgpass(path, settings, servers)
    {
        problems.push(format!("postgresql.pgpass: could not update {}: {error:#}", path.display()));
    }
    problems
}

fn write_keys(settings: &Settings, run_dir: &Path) -> Vec<String> {
    let failures = settings.postgres.logins().into_iter().filter_map(|login| {
        let error = write_key(login, &login.decrypted_key(run_dir)).err()?;
        Some(format!("postgresql.authentication.{}.sslpassword: {error:#}", login.purpose))
    });
    failures.collect()
}

/// After an error the previous copy stays, because the key may be in the middle of a renewal.
fn write_key(login: &Login, copy: &Path) -> anyhow::Result<()> {
    let configured = login.connection.iter().find(|(option, _)| *option == "sslkey");
    let default =
        || Some(std::env::home_dir()?.join(".postgresql/postgresql.key")).filter(|path| path.exists());
    let key = match &login.key_password {
        Some(password) => match configured.map(|(_, path)| PathBuf::from(path)).or_else(default) {
            Some(path) => primacy_tls::decrypt_key(&path, password)?,
            None => None,
        },
        None => None,
    };
    match key {
        Some(key) if fs::read(copy).is_ok_and(|old| old == key.0.as_bytes()) => Ok(()),
        Some(key) => Ok(files::replace(copy, key.0.as_bytes())?),
        None if copy.exists() => Ok(fs::remove_file(copy)?),
        None => Ok(()),
    }
}

/// Puts the replication role's password for each server into the file, and keeps all other lines.
fn write_pgpass(path: &Path, settings: &Settings, mut servers: BTreeSet<Address>) -> anyhow::Result<()> {
    let postgres = &settings.postgres;
    let login = &settings.postgres.replication;
    let Some(password) = &login.password else { return Ok(()) };
    servers.insert(postgres.connect.clone());
    servers.insert(Address { host: "localhost".to_owned(), port: postgres.port });
    let escaped = |text: &str| text.replace('\\', "\\\\").replace(':', "\\:");
    let line = |Address { host, port }: &Address| {
        format!("{}:{port}:*:{}:{}\n", escaped(host), escaped(&login.username), escaped(password))
    };
    let old = match fs::symlink_metadata(path) {
        Ok(found) => {
            // The file is often in `/tmp`, where another user could have created it.
            let is_own = found.is_file() && found.uid() == rustix::process::geteuid().as_raw();
            ensure!(is_own, "it is not a regular file of the agent's user");
            fs::read_to_string(path)?
        }
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error.into()),
    };
    let owner = format!("{}/{}", settings.scope.escape_debug(), settings.name);
    let new = with_block(&old, &owner, &servers.iter().map(line).collect::<String>());
    if new == old {
        return Ok(());
    }
    let dir = path.parent().context("it has no directory")?;
    fs::create_dir_all(dir)?;
    // `files::replace` uses a predictable temporary name, which is unsafe in a shared directory.
    let mut file =
        tempfile::NamedTempFile::new_in(dir).map_err(|error| std::io::Error::from(error.kind()))?;
    file.write_all(new.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(files::sync_parent(path)?)
}

/// Replaces the block of `owner`. A new block comes first, because libpq uses the first line that matches.
fn with_block(text: &str, owner: &str, lines: &str) -> String {
    let [begin, end] = ["BEGIN", "END"].map(|word| format!("# {word} primacy {owner}\n"));
    let around = text.split_once(&begin).and_then(|(before, rest)| Some((before, rest.split_once(&end)?.1)));
    // A marker without its partner is dropped, so that it cannot enclose the user's lines later.
    let rest = text.replace(&begin, "").replace(&end, "");
    let (before, after) = around.unwrap_or(("", &rest));
    [before, &begin, lines, &end, after].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pgpass_keeps_the_users_lines_and_follows_no_link() {
        let settings = |password: &str| {
            Settings::parse(&format!(
                "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, postgresql: \
                 {{listen: localhost, data_dir: /d, authentication: {{replication: {{username: r, password: '{password}'}}}}}}}}"
            ))
            .expect("valid")
        };
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pgpass");
        let link = dir.path().join("link");
        fs::write(&path, "other:1:*:u:p").expect("a file");
        write_pgpass(&path, &settings("old"), BTreeSet::new()).expect("written");
        write_pgpass(&path, &settings("a:b"), [Address { host: "::1".to_owned(), port: 7 }].into())
            .expect("written");
        let expected = "# BEGIN primacy s/n\n\\:\\:1:7:*:r:a\\:b\nlocalhost:5432:*:r:a\\:b\n# END primacy s/n\nother:1:*:u:p";
        assert_eq!(fs::read_to_string(&path).expect("a file"), expected);
        assert_eq!(path.metadata().expect("a file").mode() & 0o777, 0o600);
        std::os::unix::fs::symlink(&path, &link).expect("a link");
        write_pgpass(&link, &settings("new"), BTreeSet::new()).expect_err("a link");
    }
}
