//! PostgreSQL's own configuration files.

use crate::acks::{ACKS, IN_ACKS};
use crate::conf_reader::assignment;
use crate::reload::DesiredConfig;
use crate::sources::{SOURCES, Sources};
use crate::{Error, Feature, Postgres, Settings, files, permissions};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

/// Where a user's own settings were before us.
pub(crate) const BASE: &str = "postgresql.base.conf";

/// The file in the run directory with this member's paths. A backup lacks it, so a restore starts on any host.
const PATHS: &str = "paths.conf";

/// A `pg_ident.conf` that wasn't ours, while ours is in its place.
pub(crate) const OTHERS_IDENT: &str = "pg_ident.base.conf";

/// How `pg_ident.conf` begins if it is ours.
const OURS_HERE: &str = "# Written by primacy.\n";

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
        let dir = &self.setup().data_dir;
        let base = dir.join(BASE);
        let main = dir.join("postgresql.conf");
        match (files::is_there(&base)?, files::is_there(&main)?) {
            (true, _) => {}
            (false, true) => fs::rename(main, base).map_err(Error::io("keep the old postgresql.conf"))?,
            // Debian keeps it elsewhere.
            (false, false) => files::write(base, Vec::new()).await?,
        }
        permissions::repair(dir);
        self.write_wishes(&self.wishes_to_start_with()).await?;
        self.clean_auto_conf().await?;
        self.setup().write_first_acks().await?;
        self.setup().write_sources(&Sources::Closed).await
    }

    /// Writes what the user wants. A start and a reload may write at once: whoever is later has read it later,
    /// too.
    pub(crate) async fn write_wishes(&self, wishes: &DesiredConfig) -> Result<(), Error> {
        self.write_parameters(wishes).await?;
        self.write_ident(&wishes.pg_ident).await?;
        self.write_hba(&wishes.pg_hba).await
    }

    /// Writes `postgresql.conf`.
    pub(crate) async fn write_parameters(&self, wishes: &DesiredConfig) -> Result<(), Error> {
        let sockets = self.sockets(wishes).await;
        let (path, text) = (self.setup().run_dir.join(PATHS), self.setup().paths_conf(wishes, &sockets));
        if !files::says(&path, &text) {
            files::write(path, text.into_bytes()).await?;
        }
        let main = self.setup().main_conf(wishes, &sockets, "", self.leads());
        files::write(self.setup().data_dir.join("postgresql.conf"), main.into_bytes()).await
    }

    /// Who says nothing of it has a file of his own, and has it back when nothing is said any more.
    async fn write_ident(&self, lines: &[String]) -> Result<(), Error> {
        if !lines.is_empty() {
            return self.put_ident(OURS_HERE.to_owned() + &lines.join("\n") + "\n").await;
        }
        let (path, others) = (self.setup().ident_path(), self.setup().data_dir.join(OTHERS_IDENT));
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
        let text = files::read(&self.setup().ident_path()).ok().flatten();
        text.filter(|text| text.starts_with(OURS_HERE))
    }

    async fn put_ident(&self, text: String) -> Result<(), Error> {
        let path = self.setup().ident_path();
        if files::is_there(&path)? && self.our_ident().is_none() {
            files::rename(path.clone(), self.setup().data_dir.join(OTHERS_IDENT)).await?;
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
        let path = self.setup().data_dir.join("postgresql.auto.conf");
        let text = files::read_bytes(&path)?;
        let mut kept = Vec::new();
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let readable = String::from_utf8_lossy(line);
            let name = name_in(&readable);
            if is_about_recovery(&readable) || self.setup().synchronous && IN_ACKS.contains(&name.as_str()) {
                tracing::warn!("removing {name} from postgresql.auto.conf, because the agent manages it");
            } else {
                kept.extend_from_slice(line);
            }
        }
        if kept == text { Ok(()) } else { files::write(path, kept).await }
    }

    /// How the postmaster is called.
    pub(crate) fn argv(&self) -> Vec<OsString> {
        let settings = self.setup();
        let program = settings.bin_dir.join("postgres").into_os_string();
        vec![program, "-D".into(), settings.data_dir.clone().into_os_string()]
    }
}

impl Settings {
    /// The user's own settings.
    pub(crate) fn base_conf(&self) -> PathBuf {
        self.custom_conf.clone().unwrap_or_else(|| self.data_dir.join(BASE))
    }

    fn paths_conf(&self, wishes: &DesiredConfig, sockets: &[PathBuf]) -> String {
        let sockets: Vec<_> = sockets.iter().map(|folder| folder.to_string_lossy()).collect();
        let hba = quoted(&self.data_dir.join("pg_hba.conf").to_string_lossy());
        let mut text =
            format!("unix_socket_directories = {}\nhba_file = {hba}\n", quoted(&sockets.join(",")));
        if !wishes.pg_ident.is_empty() {
            writeln!(text, "ident_file = {}", quoted(&self.ident_path().to_string_lossy()))
                .expect("writing to a string");
        }
        text
    }

    /// Who is who.
    pub(crate) fn ident_path(&self) -> PathBuf {
        self.data_dir.join("pg_ident.conf")
    }

    /// The files beside it are included from `dir`, if it is to lie elsewhere.
    pub(crate) fn main_conf(
        &self,
        wishes: &DesiredConfig,
        sockets: &[PathBuf],
        dir: &str,
        primary: bool,
    ) -> String {
        let required = self.required_parameters();
        let mut parameters: BTreeMap<&str, &str> =
            required.iter().map(|(name, value)| (*name, value.as_str())).collect();
        parameters.extend(wishes.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        parameters.retain(|name, _| !OURS.contains(&name.to_ascii_lowercase().as_str()));
        if self.has(Feature::PromoteTriggerFile) {
            parameters.insert("promote_trigger_file", "");
        }
        let sockets = sockets.iter().filter(|folder| **folder != self.run_dir);
        let sockets: Vec<_> = sockets.map(|folder| folder.to_string_lossy()).collect();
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
            "# Written by primacy at start and reload; your own settings are in {base}.\n{}include {}\n",
            self.tuning_defaults(primary),
            quoted(&base)
        );
        for (name, value) in parameters {
            writeln!(text, "{name} = {}", quoted(value)).expect("writing to a string");
        }
        let paths = quoted(&self.run_dir.join(PATHS).to_string_lossy());
        writeln!(text, "include_if_exists {paths}").expect("writing to a string");
        for ours in [SOURCES, ACKS] {
            writeln!(text, "include {}", quoted(&format!("{dir}{ours}"))).expect("writing to a string");
        }
        text
    }
}

/// The setting that a line of a configuration file is about.
fn name_in(line: &str) -> String {
    assignment(line).unwrap_or_default().0
}

fn is_about_recovery(line: &str) -> bool {
    let name = name_in(line);
    name.starts_with("recovery_target") || OURS.contains(&name.as_str())
}

/// A value for a configuration file, where a backslash escapes, and a line can't be broken.
pub(crate) fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''").replace('\n', "\\n"))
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
