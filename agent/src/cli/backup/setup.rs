//! `primacy backup setup`.

use super::{await_backup, request, section};
use crate::cli::backup_args::SetupArgs;
use crate::cli::cluster::{read_cluster, settings, store_client};
use crate::cli::failure::Failure;
use crate::cli::provision::quoted;
use crate::cli::terminal::{confirm, notify, print};
use primacy_core::policy::procedure::Restart;
use primacy_features::backup::setup::{Wanted, prepare_wanted};
use primacy_features::procedure::rolling;
use primacy_member::host::machine::or_value;
use primacy_member::settings::backup::{Backup, continues_stanza};
use primacy_member::settings::{Section, Settings};
use primacy_store::StoreClient;
use primacy_store::records::member_key::field;
use serde_json::{Value, json};

/// The time limit for each restart, in seconds.
const RESTART_TIMEOUT: u32 = 300;

pub(super) async fn run(args: &SetupArgs) -> Result<(), Failure> {
    let settings = settings(&super::cluster(&args.config))?;
    let secrets = args.access.secrets()?;
    let snapshot = read_cluster(&settings).await?;
    let current = section(&snapshot.contents);
    let mut given = if args.from_config { configured(&settings, current)? } else { args.section() };
    // The key's own default is `off`, because the check of an existing repository can cause charges for the
    // transfer.
    if current.is_null() && !args.from_config {
        given.entry("check_every").or_insert(json!("7d"));
    }
    let (wanted, backup) = super::changed(current, given.clone(), &settings.scope)?;
    let proposed = Wanted {
        section: wanted.clone(),
        secrets,
        is_new_stanza: args.from_config,
        takes_over: args.take_over,
    };
    let prepared = prepare_wanted(&settings, &snapshot, proposed, &notify).await;
    prepared
        .map_err(|error| Failure::not_done(format!("{error:#}\nThe cluster's settings are unchanged.")))?;
    if snapshot.contents.members.values().any(|member| member.get(field::ARCHIVE).is_absent()) {
        let effect = match snapshot.contents.members.len() {
            1 => "restart",
            _ => "rolling restart, in which a switchover ends the open sessions",
        };
        confirm(args.force, &format!("Enabling archiving needs a {effect}. Proceed?"))?;
    }
    let changes = if current.is_null() { wanted.clone() } else { json!(given) };
    let changes = Section::from_iter([("primacy".to_owned(), json!({"backup": changes}))]);
    crate::cli::config_patch::store(&super::cluster(&args.config), &settings, changes).await?;
    let finish = async {
        let store = store_client(&settings)?;
        let number = request(&store, false).await?;
        restart(&store).await?;
        await_backup(&settings, &store, number).await
    };
    finish.await.map_err(|Failure(code, why)| {
        Failure(code, format!("{why}\nThe settings are stored. Repeat the command to continue."))
    })?;
    let before = Backup::parse(current, &settings.scope).ok().flatten().map(|before| before.location());
    if let Some(before) = before.filter(|before| *before != backup.location()) {
        notify(&format!(
            "The earlier backups stay in {before}; to restore one, pass its options to `primacy restore`."
        ));
    }
    if args.from_config {
        return print(&format!("The backups go to {}.", backup.location()));
    }
    print(&summary(&backup, &wanted, &settings.scope))
}

/// The patch that turns the `current` settings into those in the member's file. The stanza stays unless the
/// file names another; a major upgrade may have added a suffix.
fn configured(settings: &Settings, current: &Value) -> Result<Section, Failure> {
    let in_file = settings.backup.clone().ok_or_else(|| {
        Failure::not_done(format!(
            "this member's file has no bootstrap.dcs.primacy.backup{}",
            or_value("backup.repository")
        ))
    })?;
    let mut wanted = settings.dynamic["primacy"]["backup"].clone();
    if current["stanza"]
        .as_str()
        .is_some_and(|stanza| wanted["stanza"].is_null() || continues_stanza(stanza, &in_file.stanza))
    {
        wanted["stanza"] = current["stanza"].clone();
    }
    Ok(replacing(current, wanted).as_object().cloned().unwrap_or_default())
}

/// The merge patch that replaces `current` by `wanted`.
fn replacing(current: &Value, mut wanted: Value) -> Value {
    if let (Some(current), Some(wanted)) = (current.as_object(), wanted.as_object_mut()) {
        for (key, old) in current {
            let new = wanted.entry(key).or_insert(Value::Null);
            *new = replacing(old, new.take());
        }
    }
    wanted
}

/// Restarts the members on which `archive_mode` is not in effect yet.
async fn restart(store: &StoreClient) -> Result<(), Failure> {
    let mut goal = Restart { timeout: RESTART_TIMEOUT, ..Restart::default() };
    goal.selection.pending = true;
    goal.selection.parameter = Some("archive_mode".to_owned());
    rolling::run(store, goal, notify).await.result
}

/// The schedule, and what the recovery from a loss of all hosts needs.
fn summary(backup: &Backup, section: &Value, scope: &str) -> String {
    let mut command = format!("sudo primacy init --from-backup {}", quoted(&backup.repository));
    let mut needs = Vec::new();
    if scope != "main" {
        command += &format!(" --scope {}", quoted(scope));
    }
    if backup.stanza != scope {
        command += &format!(" --stanza {}", backup.stanza);
    }
    if backup.directory().is_some() {
        needs.push("the way to mount that directory, whose storage must outlive these hosts");
    } else {
        for key in ["s3_endpoint", "s3_region", "s3_ca_file"] {
            if let Some(value) = section[key].as_str() {
                command += &format!(" --{} {}", key.replace('_', "-"), quoted(value));
            }
        }
        command += " --s3-credentials-file FILE";
        needs.push("the S3 credentials");
        if section["s3_ca_file"].is_string() {
            needs.push("the S3 server's CA certificate");
        }
    }
    for name in section["options"].as_object().into_iter().flat_map(|options| options.keys()) {
        if name.starts_with("repo1-")
            && let Some(value) = backup.options.get(name)
        {
            command += &format!(" --pgbackrest-option {name}={}", quoted(value));
        }
    }
    if backup.is_encrypted() {
        command += " --encryption-key-file FILE";
        needs.push("the encryption key, without which no backup can be restored");
    }
    let mut text = schedule(backup, section);
    text += "\n\nFor the loss of all hosts, keep these somewhere else:\n\n";
    text += &format!("  - {}\n", needs.join("\n  - "));
    text + &format!("  - this command, which recreates the cluster:\n\n    {command}")
}

fn schedule(backup: &Backup, section: &Value) -> String {
    let value = |key: &str, default: &'static str| section[key].as_str().unwrap_or(default);
    let mut text = format!("The primary takes a full backup every {}", value("full_every", "7d"));
    if backup.incremental_every.is_some() {
        text += &format!(", and an incremental one every {}", value("incremental_every", "1d"));
    }
    text += &format!(", from {} UTC.", value("start", "02:00"));
    text + &format!(" The retention is {}.", value("retention", "14d"))
}
