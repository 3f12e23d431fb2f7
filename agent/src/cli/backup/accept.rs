//! `primacy restore --accept`.

mod warning;

use super::progress::Steps;
use crate::cli::backup_args::RestoreArgs;
use crate::cli::cluster::{read_cluster, store_client};
use crate::cli::failure::{Code, Failure};
use crate::cli::terminal::{confirm_loss, notify, print_line};
use primacy_core::Epoch;
use primacy_core::policy::procedure::{Goal, Procedure, Restore, Stage};
use primacy_core::policy::restore::awaited_source;
use primacy_features::backup::accept::Accepted;
use primacy_features::procedure::command::{begin, follow, require_none, require_possible, result};
use primacy_member::settings::Settings;
use primacy_store::records::directory::{Contents, Member};
use primacy_store::records::member_key::field;
use primacy_store::records::procedure::find;
use primacy_store::records::snapshot::Snapshot;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The interval between two searches for members that wait.
const WAITS_INTERVAL: Duration = Duration::from_secs(9);

const AGENTS_CONTINUE: &str = "The agents continue without this command. Before the switch, `primacy \
                               procedure --abort` returns to the old data.";

pub(super) async fn run(settings: &Settings, args: &RestoreArgs, name: &str) -> Result<(), Failure> {
    let snapshot = read_cluster(settings).await?;
    let store = store_client(settings)?;
    let begun = match in_progress(&snapshot.contents, settings, name) {
        Some(begun) => begun,
        None => {
            let goal = confirmed_goal(settings, &snapshot, args, name)?;
            begin(&store, &goal, |other| is_for(other, settings, name)).await?
        }
    };
    notify(AGENTS_CONTINUE);
    let ended = tokio::select! {
        ended = follow(&store, &begun, notify) => ended?,
        never = show_waits(settings) => match never {},
    };
    result(&ended.stage).map_err(explain_abort)?;
    let contents = read_cluster(settings).await?.contents;
    let leader = contents.leader_name().unwrap_or(settings.name.as_str());
    notify(&format!("{leader} is the primary with the restored data, and takes a full backup"));
    await_standbys(settings).await?;
    print_line(&format!(
        "restored the cluster to copy {name}; each member keeps its old data as DATA_DIR.aside-NUMBER"
    ))
}

fn explain_abort(Failure(code, why): Failure) -> Failure {
    if code != Code::NotDone {
        return Failure(code, why);
    }
    Failure(code, format!("{why}. The restore was aborted; the cluster keeps its data, and the copy is kept"))
}

/// The restore to this member's copy `name`, if it is in progress.
fn in_progress(contents: &Contents, settings: &Settings, name: &str) -> Option<Procedure> {
    find(contents).filter(|procedure| !procedure.has_ended() && is_for(&procedure.goal, settings, name))
}

fn is_for(goal: &Goal, settings: &Settings, name: &str) -> bool {
    matches!(goal, Goal::Restore(restore) if restore.source == settings.name && restore.copy == name)
}

/// Makes the checks that need no agent, and asks the operator.
fn confirmed_goal(
    settings: &Settings,
    snapshot: &Snapshot,
    args: &RestoreArgs,
    name: &str,
) -> Result<Goal, Failure> {
    let copy = Accepted::open(settings, name)?;
    let mut restore = Restore::new(settings.name.clone(), name.to_owned());
    restore.bytes = if args.no_space_check { 0 } else { copy.bytes() };
    restore.excluded = args.exclude.iter().map(|name| name.as_str().into()).collect();
    let goal = Goal::Restore(restore);
    require_possible(&snapshot.contents, &goal)?;
    if let Some(why) = refusal(settings, &snapshot.contents, args) {
        return Err(Failure::not_done(format!("{why}; nothing was done")));
    }
    copy.check(settings, &snapshot.view, 0)?;
    let warning = warning::text(&settings.name, snapshot, &copy.origin);
    confirm_loss(args.accept_loss, &warning, "Replace the data of the whole cluster?")?;
    Ok(goal)
}

/// Why the agents could not carry out a restore now.
fn refusal(settings: &Settings, contents: &Contents, args: &RestoreArgs) -> Option<String> {
    let me = &settings.name;
    if !contents.members.contains_key(me.as_str()) {
        return Some(format!("the agent of {me} is not running; start it"));
    }
    if contents.is_paused() {
        return Some("the cluster is in maintenance mode; run `primacy resume` first".to_owned());
    }
    let running = args.exclude.iter().find(|name| contents.members.contains_key(*name))?;
    Some(format!("--exclude: the agent of {running} is running"))
}

/// Prints what the source and the standbys wait for once the cluster has switched, since only the operator
/// may be able to end that.
pub(in crate::cli) async fn show_waits(settings: &Settings) -> Infallible {
    let mut shown = BTreeSet::new();
    loop {
        sleep(WAITS_INTERVAL).await;
        let contents = read_cluster(settings).await.unwrap_or_default().contents;
        for line in waits_after_switch(settings, &contents) {
            if shown.insert(line.clone()) {
                notify(&line);
            }
        }
    }
}

fn waits_after_switch(settings: &Settings, contents: &Contents) -> Vec<String> {
    let mut lines = Vec::new();
    let Some(procedure) = find(contents) else { return lines };
    if procedure.has_ended() || procedure.may_abort() {
        return lines;
    }
    for (name, key) in &contents.members {
        if let Some(why) = obstacle(key) {
            lines.push(format!("{name}: {why}"));
        }
    }
    let needs_source = matches!(procedure.goal, Goal::Restore(_)) && procedure.stage == Stage::Start;
    if needs_source && !contents.members.contains_key(settings.name.as_str()) {
        lines.push(format!("waiting for the agent of {}", settings.name));
    }
    lines
}

fn obstacle(key: &Member) -> Option<String> {
    key.get(field::NEEDS_OPERATOR).known().or_else(|| key.get(field::WAITS).known())
}

/// Whether a standby receives the WAL of `epoch`.
fn follows(key: &Member, epoch: Epoch) -> bool {
    let Some(upstream) = key.get(field::UPSTREAM).known() else { return false };
    upstream.epoch == epoch && (upstream.archive || key.is_streaming())
}

/// Waits until each running standby follows the primary, or cannot without an operator.
pub(in crate::cli) async fn await_standbys(settings: &Settings) -> Result<(), Failure> {
    let steps = Steps::default();
    loop {
        let Snapshot { contents, view, .. } = read_cluster(settings).await?;
        let mut pending = Vec::new();
        let mut warnings = Vec::new();
        for (name, key) in &contents.members {
            if contents.leader_name() == Some(name) {
                continue;
            }
            if let Some(why) = obstacle(key) {
                warnings.push(format!("warning: {name}: {why}"));
            } else if !follows(key, view.epoch()) {
                pending.push(name.as_str());
            }
        }
        if pending.is_empty() {
            for warning in &warnings {
                notify(warning);
            }
            return Ok(());
        }
        steps.show(&format!("cloning {}; `primacy list` shows the progress", pending.join(", ")));
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether one of these copies has been prepared for a restore of the cluster.
pub(super) fn has_prepared(settings: &Settings, names: &[String]) -> bool {
    names.iter().any(|name| Accepted::open(settings, name).is_ok_and(|copy| copy.data_dir().is_some()))
}

/// Fails if the cluster is switching to this copy, or has switched and not moved it into place yet.
pub(super) fn require_unused(settings: &Settings, snapshot: &Snapshot, name: &str) -> Result<(), Failure> {
    let own_id = Accepted::open(settings, name).ok().and_then(|copy| copy.data_dir());
    let leaders_id = snapshot.view.quorum_record.as_ref().map(|record| record.leader_copy);
    let is_awaited = awaited_source(&snapshot.view).is_some() && leaders_id == own_id;
    if is_awaited || in_progress(&snapshot.contents, settings, name).is_some() {
        return Err(Failure::not_done(format!(
            "copy {name} is becoming the cluster's data; see `primacy procedure`"
        )));
    }
    // A record that cannot be read may name this copy.
    if own_id.is_some() && find(&snapshot.contents).is_some_and(|procedure| procedure.goal == Goal::Unknown) {
        return require_none(&snapshot.contents);
    }
    Ok(())
}
