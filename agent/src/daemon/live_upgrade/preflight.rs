//! The checks that the new executable makes, as a separate process, before the agent is replaced with it.

use super::handover;
use crate::daemon::checks;
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_features::managed_etcd;
use primacy_guard::exec::Executable;
use primacy_member::settings::{STORE, Settings, Source, refuse};
use primacy_store::StoreClient;
use primacy_store::records::snapshot::Snapshot;
use primacy_store::records::{dynamic_config, releases};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings that the running processes and the inherited sockets depend on, by configuration key.
pub(super) type FixedSettings = BTreeMap<String, String>;

/// The new executable's answer. An agent of an earlier release reads it, so it may only gain fields.
#[derive(Serialize, Deserialize)]
struct Answer {
    handover_formats: Vec<u32>,
    fixed: FixedSettings,
}

pub(super) fn fixed_settings(settings: &Settings) -> FixedSettings {
    let postgres = &settings.postgres;
    let data_dir = postgres.data_dir.canonicalize().unwrap_or_else(|_| postgres.data_dir.clone());
    let etcd_dir = settings.store.managed.as_ref().map(|etcd| etcd.data_dir.display().to_string());
    let values = [
        ("name", settings.name.to_string()),
        ("scope or namespace", settings.prefix.clone()),
        ("restapi.listen", settings.rest.listen.to_string()),
        ("primacy.witness", settings.witness.to_string()),
        ("primacy.etcd.data_dir", etcd_dir.unwrap_or_else(|| "none".to_owned())),
        ("postgresql.data_dir", data_dir.display().to_string()),
        ("postgresql.listen", format!("{}:{}", postgres.listen_addresses, postgres.port)),
        ("postgresql.authentication.superuser.username", postgres.superuser.username.clone()),
        ("postgresql.authentication.replication.username", postgres.replication.username.clone()),
    ];
    values.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The new executable's side: checks that an agent could start with `source` now, and returns the line to
/// print.
///
/// # Errors
/// The reason why it could not.
pub(crate) async fn answer(source: &Source) -> anyhow::Result<String> {
    let (settings, _) = source.read(None).map_err(anyhow::Error::msg)?;
    let findings = checks::findings(&settings, true).await.into_iter();
    refuse(findings.filter(|finding| finding.stops_agent).map(|finding| finding.message))?;
    managed_etcd::check_host(&settings)?;
    if !settings.witness {
        let store = StoreClient::for_command(&settings)?;
        let snapshot = Snapshot::read(&store).await.with_context(|| format!("cannot read from {STORE}"))?;
        releases::require_supported(&snapshot.contents, &snapshot.view).map_err(anyhow::Error::msg)?;
        let stored = dynamic_config::read(&store, STORE_TIMEOUT).await;
        if let Some(stored) = stored.with_context(|| format!("cannot read from {STORE}"))? {
            source.read(Some(&stored.section)).map_err(anyhow::Error::msg)?;
        }
    }
    let answer = Answer { handover_formats: vec![handover::FORMAT], fixed: fixed_settings(&settings) };
    Ok(serde_json::to_string(&answer)?)
}

/// The running agent's side: has `new` check this agent's command line and configuration.
pub(super) async fn run(new: &Executable, running: &FixedSettings) -> anyhow::Result<()> {
    let mut command = Command::from(primacy_os::command(&new.path));
    command.args(["upgrade", "--preflight", "--"]).args(std::env::args_os());
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(TIMEOUT, command.output())
        .await
        .map_err(|_| anyhow!("it did not finish its checks in time"))?;
    let output = output.context("it cannot be executed")?;
    match serde_json::from_slice(&output.stdout) {
        Ok(answer) if output.status.success() => accept(&answer, running),
        _ => match String::from_utf8_lossy(&output.stderr).trim().strip_prefix("primacy: ") {
            Some(reason) => bail!("{reason}"),
            None => bail!("it is damaged, or of a release without live upgrades ({})", output.status),
        },
    }
}

fn accept(answer: &Answer, running: &FixedSettings) -> anyhow::Result<()> {
    ensure!(
        answer.handover_formats.contains(&handover::FORMAT),
        "it cannot take over from this release; restart the agent instead"
    );
    let differs = |(key, value): &(&String, &String)| answer.fixed.get(*key).is_some_and(|new| new != *value);
    match running.iter().find(differs) {
        Some((key, value)) => bail!(
            "{key} has changed in the configuration, but the agent runs with {value}; undo that change, or \
             restart the agent instead"
        ),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_setting_or_an_unknown_format_is_refused() {
        let running = FixedSettings::from([("name".into(), "a".into()), ("retired".into(), "x".into())]);
        let result = |text| {
            accept(&serde_json::from_str(text).expect("an answer"), &running).map_err(|why| why.to_string())
        };
        assert_eq!(result(r#"{"handover_formats":[1,2],"fixed":{"name":"a","later":"y"},"more":1}"#), Ok(()));
        assert!(
            result(r#"{"handover_formats":[1],"fixed":{"name":"b"}}"#)
                .unwrap_err()
                .starts_with("name has changed")
        );
        assert!(result(r#"{"handover_formats":[2],"fixed":{}}"#).unwrap_err().contains("cannot take over"));
    }
}
