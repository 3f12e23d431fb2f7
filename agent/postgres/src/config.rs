//! PostgreSQL's own configuration files.

use crate::acks::{ACKS, IN_ACKS};
use crate::reload::Wishes;
use crate::sources::{SOURCES, Sources};
use crate::volume::is_mount_point;
use crate::{Error, Feature, Instant, Postgres, Settings, files};
use postgres_protocol::password::scram_sha_256;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

/// Where a user's own settings were before us.
pub(crate) const BASE: &str = "postgresql.base.conf";

/// A `pg_ident.conf` that wasn't ours, while ours is in its place.
pub(crate) const OTHERS_IDENT: &str = "pg_ident.base.conf";

/// How `pg_ident.conf` begins if it is ours.
const OURS_HERE: &str = "# Written by primacy.\n";

/// What a member of a cluster needs, unless the user says otherwise.
const DEFAULTS: [(&str, &str); 13] = [
    ("hot_standby", "on"),
    ("max_replication_slots", "10"),
    ("max_slot_wal_keep_size", "4GB"),
    ("max_wal_senders", "10"),
    ("recovery_target_timeline", "latest"),
    ("tcp_keepalives_idle", "5"),
    ("tcp_keepalives_interval", "1"),
    ("wal_keep_size", "128MB"),
    ("wal_level", "replica"),
    ("wal_log_hints", "on"),
    ("wal_receiver_timeout", "5s"),
    ("wal_retrieve_retry_interval", "100ms"),
    ("wal_sender_timeout", "5s"),
];

/// Before it recovers, PostgreSQL makes all files durable. One by one that may take longer than the recovery.
const AT_ONCE: (&str, &str) = ("recovery_init_sync_method", "syncfs");

/// Ours to set; a user's value would break what the agent relies on.
const OURS: [&str; 8] = [
    "hba_file",
    "listen_addresses",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "restore_command",
    "unix_socket_directories",
];

/// What `pg_rewind` calls on its source.
pub(crate) const REWIND_CALLS: [&str; 4] = [
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
];

impl Postgres {
    /// Writes all files. There is no source of WAL afterwards, and nothing is archived.
    ///
    /// # Errors
    /// If a file can't be written.
    pub async fn write_config(&self) -> Result<(), Error> {
        let dir = &self.settings.data_dir;
        let base = dir.join(BASE);
        let main = dir.join("postgresql.conf");
        match (files::is_there(&base)?, files::is_there(&main)?) {
            (true, _) => {}
            (false, true) => fs::rename(main, base).map_err(Error::io("keep the old postgresql.conf"))?,
            // Debian keeps it elsewhere.
            (false, false) => files::write(base, Vec::new()).await?,
        }
        self.write_wishes(&self.wishes_to_start_with()).await?;
        self.clean_auto_conf().await?;
        self.settings.write_first_acks().await?;
        self.settings.write_sources(&Sources::Closed).await
    }

    /// Writes what the user wants. A start and a reload may write at once: whoever is later has read it later,
    /// too.
    pub(crate) async fn write_wishes(&self, wishes: &Wishes) -> Result<(), Error> {
        let settings = &self.settings;
        let dir = &settings.data_dir;
        let main = settings.main_conf(wishes, &self.sockets(wishes).await, "");
        files::write(dir.join("postgresql.conf"), main.into_bytes()).await?;
        self.write_ident(&wishes.pg_ident).await?;
        let hba = settings.hba_conf(wishes, self.is_closed());
        files::write(dir.join("pg_hba.conf"), hba.into_bytes()).await
    }

    /// Who says nothing of it has a file of his own, and has it back when nothing is said any more.
    async fn write_ident(&self, lines: &[String]) -> Result<(), Error> {
        if !lines.is_empty() {
            return self.put_ident(OURS_HERE.to_owned() + &lines.join("\n") + "\n").await;
        }
        let (path, others) = (self.settings.ident_path(), self.settings.data_dir.join(OTHERS_IDENT));
        let ours = self.our_ident().is_some();
        if files::is_there(&others)? && (ours || !files::is_there(&path)?) {
            files::rename(others, path).await
        } else if ours {
            files::write(path, OURS_HERE.into()).await
        } else {
            Ok(())
        }
    }

    /// What is in `pg_ident.conf`, if it is ours.
    pub(crate) fn our_ident(&self) -> Option<String> {
        let text = files::read(&self.settings.ident_path()).ok().flatten();
        text.filter(|text| text.starts_with(OURS_HERE))
    }

    async fn put_ident(&self, text: String) -> Result<(), Error> {
        let path = self.settings.ident_path();
        if files::is_there(&path)? && self.our_ident().is_none() {
            files::rename(path.clone(), self.settings.data_dir.join(OTHERS_IDENT)).await?;
        }
        files::write(path, text.into_bytes()).await
    }

    /// Makes it again what it was when this was ours in it.
    pub(crate) async fn put_ident_back(&self, ours: Option<String>) -> Result<(), Error> {
        match ours {
            Some(text) => self.put_ident(text).await,
            None => self.write_ident(&[]).await,
        }
    }

    /// What `ALTER SYSTEM` may have said about recovery doesn't count; every other line stays.
    pub(crate) async fn clean_auto_conf(&self) -> Result<(), Error> {
        let path = self.settings.data_dir.join("postgresql.auto.conf");
        let Some(text) = files::read(&path)? else { return Ok(()) };
        let is_ours = |line: &str| {
            is_about_recovery(line) || self.settings.synchronous && IN_ACKS.contains(&name_in(line).as_str())
        };
        let kept: Vec<&str> = text.lines().filter(|line| !is_ours(line)).collect();
        if kept.len() == text.lines().count() {
            return Ok(());
        }
        files::write(path, (kept.join("\n") + "\n").into_bytes()).await
    }

    /// How the postmaster is called.
    pub(crate) fn argv(&self) -> Vec<OsString> {
        let settings = &self.settings;
        let program = settings.bin_dir.join("postgres").into_os_string();
        vec![program, "-D".into(), settings.data_dir.clone().into_os_string()]
    }

    /// Sets passwords and makes the roles of replication and rewind, over and over without harm.
    ///
    /// # Errors
    /// If a statement fails.
    pub async fn prepare_roles(&self, by: Instant) -> Result<(), Error> {
        let settings = &self.settings;
        let mut script = String::from("SET synchronous_commit = local;\n");
        let (replication, rewind) = (&settings.replication, &settings.rewind);
        if replication.name != settings.superuser.name {
            let name = identifier(&replication.name);
            script += &create_role(&replication.name);
            writeln!(script, "ALTER ROLE {name} WITH LOGIN REPLICATION;").expect("writing to a string");
        }
        if rewind.name != settings.superuser.name {
            let name = identifier(&rewind.name);
            script += &create_role(&rewind.name);
            writeln!(script, "ALTER ROLE {name} WITH LOGIN;").expect("writing to a string");
            for function in REWIND_CALLS {
                writeln!(script, "GRANT EXECUTE ON FUNCTION {function} TO {name};")
                    .expect("writing to a string");
            }
        }
        for user in [&settings.superuser, replication, rewind] {
            if let Some(password) = &user.password {
                // Not the password itself: statements may be kept in more places than one.
                let verifier = literal(&scram_sha_256(password.as_bytes()));
                writeln!(script, "ALTER ROLE {} PASSWORD {verifier};", identifier(&user.name))
                    .expect("writing to a string");
            }
        }
        self.execute("set up the roles", &script, by).await
    }
}

/// Makes it, unless it is there.
fn create_role(name: &str) -> String {
    let (name, literal) = (identifier(name), literal(name));
    format!(
        "DO $do$ BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = {literal}) THEN \
         CREATE ROLE {name}; END IF; END $do$;\n"
    )
}

impl Settings {
    /// The user's own settings.
    pub(crate) fn base_conf(&self) -> PathBuf {
        self.custom_conf.clone().unwrap_or_else(|| self.data_dir.join(BASE))
    }

    /// Who is who.
    pub(crate) fn ident_path(&self) -> PathBuf {
        self.data_dir.join("pg_ident.conf")
    }

    /// The files beside it are included from `dir`, if it is to lie elsewhere.
    pub(crate) fn main_conf(&self, wishes: &Wishes, sockets: &[PathBuf], dir: &str) -> String {
        // PostgreSQL syncs the file systems of the data directory and of links, none that is mounted in it.
        let wal = self.wal_dir();
        let apart = !wal.is_symlink() && is_mount_point(&wal).unwrap_or(false);
        let at_once = (!apart && files::can_sync_at_once()).then_some(AT_ONCE);
        let mut parameters: BTreeMap<&str, &str> = DEFAULTS.into_iter().chain(at_once).collect();
        parameters.extend(wishes.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        parameters.retain(|name, _| !OURS.contains(&name.to_ascii_lowercase().as_str()));
        let hba = self.data_dir.join("pg_hba.conf").to_string_lossy().into_owned();
        parameters.insert("hba_file", &hba);
        if self.has(Feature::PromoteTriggerFile) {
            parameters.insert("promote_trigger_file", "");
        }
        let ident = self.ident_path().to_string_lossy().into_owned();
        if !wishes.pg_ident.is_empty() {
            parameters.insert("ident_file", &ident);
        }
        let sockets: Vec<_> = sockets.iter().map(|folder| folder.to_string_lossy()).collect();
        let (port, sockets) = (self.port.to_string(), sockets.join(","));
        parameters.insert("port", &port);
        parameters.insert("listen_addresses", &self.listen_addresses);
        parameters.insert("unix_socket_directories", &sockets);
        parameters.entry("cluster_name").or_insert(&self.scope);
        let base = match &self.custom_conf {
            Some(path) => path.to_string_lossy().into_owned(),
            None => format!("{dir}{BASE}"),
        };
        let mut text = format!(
            "# Written by primacy at start and reload; your own settings are in {base}.\ninclude {}\n",
            quoted(&base)
        );
        for (name, value) in parameters {
            writeln!(text, "{name} = {}", quoted(value)).expect("writing to a string");
        }
        for ours in [SOURCES, ACKS] {
            writeln!(text, "include {}", quoted(&format!("{dir}{ours}"))).expect("writing to a string");
        }
        text
    }

    /// What comes before the user's lines in `pg_hba.conf`. The first line that fits counts, and `all` means no replication.
    pub(crate) fn hba_head(&self, closed: bool) -> String {
        let (superuser, rewind) = (hba_name(&self.superuser.name), hba_name(&self.rewind.name));
        let method = self.local_method();
        let ours = format!("local all {superuser} {method}\nlocal replication {superuser} {method}\n");
        if !closed {
            return format!("# Written by primacy at start and reload.\n{ours}");
        }
        // Some member may have to be rewound before anybody else is let in. `md5` takes passwords of both kinds.
        let others =
            format!("host postgres {rewind} all md5\nlocal all all reject\nhost all all all reject\n");
        format!("# Written by primacy: no clients yet.\n{ours}{others}")
    }

    pub(crate) fn hba_conf(&self, wishes: &Wishes, closed: bool) -> String {
        let replication = hba_name(&self.replication.name);
        let mut text = self.hba_head(closed);
        for line in &wishes.pg_hba {
            writeln!(text, "{line}").expect("writing to a string");
        }
        writeln!(text, "host replication {replication} all scram-sha-256").expect("writing to a string");
        let rewind = hba_name(&self.rewind.name);
        writeln!(text, "host postgres {rewind} all scram-sha-256").expect("writing to a string");
        text
    }
}

/// The setting that a line of a configuration file is about.
fn name_in(line: &str) -> String {
    line.split('=').next().unwrap_or_default().trim().to_ascii_lowercase()
}

fn is_about_recovery(line: &str) -> bool {
    let name = name_in(line);
    name.starts_with("recovery_target") || OURS.contains(&name.as_str())
}

/// A value for a configuration file, where a backslash escapes, and a line can't be broken.
pub(crate) fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''").replace('\n', "\\n"))
}

fn hba_name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    use super::{is_about_recovery, literal};

    #[test]
    fn other_lines_of_alter_system_stay() {
        assert!(is_about_recovery("primary_conninfo = 'host=x'"));
        assert!(is_about_recovery("Recovery_Target_Time='now'"));
        assert!(!is_about_recovery("work_mem = '64MB'"));
        assert!(!is_about_recovery("# primary_conninfo"));
    }

    #[test]
    fn quotes_can_not_end_a_literal() {
        assert_eq!(literal(r"a'b\"), r"E'a\'b\\'");
    }
}
