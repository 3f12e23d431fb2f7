//! The part of `primacy adopt` that compares client access before and after the adoption.

use crate::config::Postgres;
use anyhow::{Context, bail};
use primacy_postgres::{files, parameters_in};
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

/// Refuses an adoption that would change access without an explicit `pg_hba`, and reports the changes that an explicit
/// one makes. `stored` says whether the cluster has a dynamic configuration.
pub fn check(postgres: &Postgres, stored: bool) -> anyhow::Result<()> {
    let (file, target) = (active_file(postgres), postgres.data_dir.join("pg_hba.conf"));
    let bytes = match fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.with_context(|| format!("could not read {}", file.display()))?,
    };
    let roles = [&postgres.primary.hba, &postgres.replica.hba]
        .map(|own| if own.is_empty() { &postgres.hba } else { own });
    if roles.iter().any(|lines| lines.is_empty()) && fs::read(&target).unwrap_or_default() != bytes {
        bail!(
            "PostgreSQL has used {}, but the agent uses {}: copy the file there, or put its lines below postgresql.pg_hba",
            file.display(),
            target.display()
        );
    }
    if roles.iter().all(|lines| lines.is_empty()) {
        return Ok(());
    }
    let (before, after) = (String::from_utf8_lossy(&bytes), roles.map(|lines| lines.join("\n")).join("\n"));
    let (added, removed) = (missing(&after, &before), missing(&before, &after));
    if !stored
        && !postgres.has_local_hba
        && !roles.iter().any(|lines| rules(&lines.join("\n")) == rules(&before))
    {
        bail!(
            "bootstrap.dcs.postgresql.pg_hba differs from {} and would replace it: remove the key to keep the file, or make \
             the two equal",
            file.display()
        );
    }
    if !added.is_empty() {
        eprintln!("pg_hba in the configuration adds these lines to pg_hba.conf:\n{}", added.join("\n"));
    }
    if !removed.is_empty() {
        let kept = postgres.data_dir.join("pg_hba.conf.before-primacy");
        if !kept.exists() {
            files::replace(&kept, &bytes)?;
        }
        let (kept, lines) = (kept.display(), removed.join("\n"));
        eprintln!(
            "pg_hba in the configuration removes these lines from pg_hba.conf (saved as {kept}):\n{lines}"
        );
    }
    Ok(())
}

/// The file that the server has used so far.
fn active_file(postgres: &Postgres) -> PathBuf {
    let dir = &postgres.data_dir;
    let main = postgres
        .former_conf
        .clone()
        .filter(|path| path.exists())
        .unwrap_or_else(|| dir.join("postgresql.conf"));
    let configurations =
        [dir.join("postgresql.auto.conf"), main.clone()].into_iter().chain(postgres.own_conf());
    let named = configurations.filter_map(|path| parameters_in(&path).remove("hba_file")).next();
    let beside = Some(main.with_file_name("pg_hba.conf")).filter(|path| path.exists());
    named.map(|name| dir.join(name)).or(beside).unwrap_or_else(|| dir.join("pg_hba.conf"))
}

/// The lines that are not empty or comments, with whitespace normalized.
fn rules(text: &str) -> Vec<String> {
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

/// The rules of `text` that `other` lacks, each once.
fn missing(text: &str, other: &str) -> Vec<String> {
    let mut known: std::collections::BTreeSet<_> = rules(other).into_iter().collect();
    rules(text).into_iter().filter(|line| known.insert(line.clone())).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn lines_that_the_configuration_lacks_are_found() {
        let text = "# comment\nhost all  all 10.0.0.0/8\tmd5\n\nlocal all all peer\n";
        assert_eq!(super::missing(text, "host all all 10.0.0.0/8 md5"), ["local all all peer"]);
    }
}
