//! Connection strings and the password file for connections to other members.

use crate::error::Error;
use crate::names::PASSFILE;
use crate::settings::{Settings, Upstream, User};
use crate::util::quoting::conninfo;
use crate::util::{files, hostaddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

/// Limits a standby's wait for a host that drops packets. The WAL receiver and the slot synchronization worker ignore
/// `connect_timeout`, and `wal_receiver_timeout` applies only once they stream.
const DEAD_HOST: &str = "tcp_user_timeout=5000 keepalives_idle=5 keepalives_interval=1";

impl Settings {
    /// A standby's connection string. Streaming ignores `dbname`; slot synchronization (PostgreSQL 17) requires it.
    pub(crate) fn conninfo(&self, source: &Upstream) -> String {
        let database = conninfo(&[("dbname", self.database.clone())]);
        format!("{} {database} {DEAD_HOST}", self.conninfo_of(&self.replication, &self.name, source))
    }
}

impl Settings {
    /// A connection string for another member. It appears in process lists and logs, so the password is in a file.
    pub(crate) fn conninfo_of(&self, user: &User, application: &str, source: &Upstream) -> String {
        conninfo(&hostaddr::added(self.keywords(user, application, source)))
    }

    /// The keywords of [`Settings::conninfo_of`], without the host's addresses.
    pub(crate) fn keywords(
        &self,
        user: &User,
        application: &str,
        source: &Upstream,
    ) -> Vec<(&'static str, String)> {
        let mut keywords = vec![
            ("host", source.host.clone()),
            ("port", source.port.to_string()),
            ("user", user.name.clone()),
            ("application_name", application.to_owned()),
            ("connect_timeout", "5".to_owned()),
        ];
        keywords.extend(user.connection.iter().cloned());
        if user.password.is_some() {
            keywords.push(("passfile", self.passfile().to_string_lossy().into_owned()));
        }
        keywords
    }

    pub(crate) fn passfile(&self) -> PathBuf {
        self.run_dir.join(PASSFILE)
    }

    /// Writes the password file that [`Settings::conninfo_of`] refers to. Only the owner can read it.
    pub(crate) fn write_passfile(&self) -> Result<(), Error> {
        let escaped = |text: &str| text.replace('\\', "\\\\").replace(':', "\\:");
        let lines = [&self.replication, &self.rewind, &self.superuser].into_iter().filter_map(|user| {
            let password = user.password.as_ref()?;
            Some(format!("*:*:*:{}:{}\n", escaped(&user.name), escaped(password)))
        });
        let path = self.passfile();
        let text = lines.collect::<String>();
        // A new primary's first commit waits for this, and the file rarely changes. libpq ignores a file that others can read.
        let is_private = path.metadata().is_ok_and(|file| file.mode() & 0o077 == 0);
        if is_private && files::has_content(&path, &text) {
            Ok(())
        } else {
            files::replace(&path, text.as_bytes())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn connection_string_names_a_passfile_instead_of_the_password() {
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
