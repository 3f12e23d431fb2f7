//! `primacy restore --accept`.

use super::progress::Steps;
use crate::backup::accept::Accepted;
use crate::cli::backup_args::RestoreArgs;
use crate::cli::cluster::{read_cluster, store_client};
use crate::cli::failure::{Code, Failure};
use crate::cli::terminal::{confirm_loss, notify, print_line};
use crate::config::Settings;
use crate::procedure::command::{begin, follow, require_possible, result};
use crate::store::procedure::{find, too_old};
use crate::store::snapshot::Snapshot;
use primacy_core::policy::procedure::{Goal, Restore, Stage};
use primacy_core::policy::restore::awaited_source;
use primacy_postgres::Bytes;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub(super) async fn run(settings: &Settings, args: &RestoreArgs, name: &str) -> Result<(), Failure> {
    let (snapshot, store) = (read_cluster(settings).await?, store_client(settings)?);
    let is_same = |goal: &Goal| is_for(goal, settings, name);
    let begun = match find(&snapshot.contents).filter(|it| !it.has_ended() && is_same(&it.goal)) {
        Some(begun) => begun,
        None => begin(&store, &confirmed_goal(settings, &snapshot, args, name)?, is_same).await?,
    };
    notify(
        "The agents continue without this command. Before the switch, `primacy procedure --abort` returns to the old data.",
    );
    let ended = tokio::select! {
        ended = follow(&store, &begun, notify) => ended?,
        never = show_waits(settings) => match never {},
    };
    result(&ended.stage).map_err(|Failure(code, why)| match code {
        Code::NotDone => Failure(
            code,
            format!("{why}. The restore was aborted; the cluster keeps its data, and the copy is kept"),
        ),
        _ => Failure(code, why),
    })?;
    let leader =
        read_cluster(settings).await?.contents.leader_name().unwrap_or(settings.name.as_str()).to_owned();
    notify(&format!("{leader} is the primary with the restored data, and takes a full backup"));
    await_standbys(settings).await?;
    print_line(&format!(
        "restored the cluster to copy {name}; each member keeps its old data as DATA_DIR.aside-NUMBER"
    ))
}

fn is_for(goal: &Goal, settings: &Settings, name: &str) -> bool {
    matches!(goal, Goal::Restore(it) if it.source == settings.name && it.copy == name)
}

/// Makes the checks that need no agent, and asks the operator.
fn confirmed_goal(
    settings: &Settings,
    snapshot: &Snapshot,
    args: &RestoreArgs,
    name: &str,
) -> Result<Goal, Failure> {
    let (me, contents) = (&settings.name, &snapshot.contents);
    let refuse = |why: String| Err(Failure::not_done(format!("{why}; nothing was done")));
    let copy = Accepted::open(settings, name)?;
    let mut restore = Restore::new(me.clone(), name.to_owned());
    restore.bytes = if args.no_space_check { 0 } else { copy.bytes() };
    restore.excluded = args.exclude.iter().map(|name| name.as_str().into()).collect();
    require_possible(contents, &Goal::Restore(restore.clone()))?;
    if let old @ [_, ..] = &too_old(contents)[..] {
        return refuse(format!(
            "the agent of {} is of an earlier release, and would ignore the restore; upgrade it",
            old.join(", ")
        ));
    }
    if !contents.members.contains_key(me.as_str()) {
        return refuse(format!("the agent of {me} is not running; start it"));
    }
    if contents.is_paused() {
        return refuse("the cluster is in maintenance mode; run `primacy resume` first".to_owned());
    }
    if let Some(running) = args.exclude.iter().find(|name| contents.members.contains_key(*name)) {
        return refuse(format!("--exclude: the agent of {running} is running"));
    }
    copy.check(settings, &snapshot.view, 0)?;
    confirm_loss(
        args.accept_loss,
        &warning(settings, snapshot, &copy),
        "Replace the data of the whole cluster?",
    )?;
    Ok(Goal::Restore(restore))
}

fn warning(settings: &Settings, snapshot: &Snapshot, copy: &Accepted) -> String {
    let (fork, view, me) = (copy.origin.fork, &snapshot.view, &settings.name);
    let after =
        copy.origin.last_commit.as_ref().map(|time| format!("that of {time}, at ")).unwrap_or_default();
    let mut text = format!(
        "This discards every commit after {after}{fork}. The cluster has reached {} on timeline {}, {} of WAL further",
        primacy_postgres::format_lsn(snapshot.wal_end.0),
        view.epoch(),
        Bytes(snapshot.wal_end.0.saturating_sub(fork.lsn.0)),
    );
    text +=
        &format!(".\nAll sessions end, {me} becomes the primary, and the other members are cloned from it");
    if view.members.keys().any(|name| name != me) {
        text += ". Until a clone is complete, commits are not replicated, or wait if synchronous_mode_strict is on";
    }
    let down: Vec<_> = view
        .members
        .keys()
        .map(|it| it.as_str())
        .filter(|it| !snapshot.contents.members.contains_key(*it))
        .collect();
    if !down.is_empty() {
        text += &format!(".\nThese members are down, and are cloned when they return: {}", down.join(", "));
    }
    text += ".\nAny subscriptions stay disabled, and must be resynchronized. The old data directories are quarantined";
    let failure = snapshot
        .contents
        .members
        .iter()
        .find_map(|(name, key)| Some((name, key.more.get("archive")?["error"].as_str()?)));
    text + &failure.map_or(", and their WAL is archived".to_owned(), |(name, error)| {
format!(".\nArchiving fails on {name}: {error}.\nUnless you repair that first, no later restore can get the unarchived commits back")
})
}

/// Prints what the source and the standbys wait for once the cluster has switched, since only the operator may be able to end that.
pub(in crate::cli) async fn show_waits(settings: &Settings) -> std::convert::Infallible {
    let mut shown = std::collections::BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL * 30).await;
        let contents = read_cluster(settings).await.unwrap_or_default().contents;
        let switched = find(&contents).filter(|it| !it.has_ended() && !it.may_abort());
        let has_switched = switched.is_some();
        let is_down = switched
            .is_some_and(|it| matches!(it.goal, Goal::Restore(_)) && it.stage == Stage::Start)
            && !contents.members.contains_key(settings.name.as_str());
        let waits =
            contents.members.iter().filter_map(|(name, key)| Some(format!("{name}: {}", obstacle(key)?)));
        let waits = waits.chain(is_down.then(|| format!("waiting for the agent of {}", settings.name)));
        waits.filter(|line| has_switched && shown.insert(line.clone())).for_each(|line| notify(&line));
    }
}

fn obstacle(member: &crate::store::directory::Member) -> Option<&str> {
    member.text("needs_operator").or(member.text("waits"))
}

/// Waits until each running standby follows the primary, or cannot without an operator.
pub(in crate::cli) async fn await_standbys(settings: &Settings) -> Result<(), Failure> {
    let steps = Steps::default();
    loop {
        let Snapshot { contents, view, .. } = read_cluster(settings).await?;
        let standbys = || contents.members.iter().filter(|(name, _)| contents.leader_name() != Some(name));
        let follows = |key: &crate::store::directory::Member| {
            key.more.get("upstream").is_some_and(|it| {
                it["epoch"] == view.epoch().0
                    && (it["archive"] == true || key.text("replication_state") == Some("streaming"))
            })
        };
        let pending: Vec<_> = standbys()
            .filter(|(_, key)| !follows(key) && obstacle(key).is_none())
            .map(|(name, _)| name.as_str())
            .collect();
        if pending.is_empty() {
            standbys()
                .filter_map(|(name, key)| Some((name, obstacle(key)?)))
                .for_each(|(name, why)| notify(&format!("warning: {name}: {why}")));
            return Ok(());
        }
        steps.show(&format!("cloning {}; `primacy list` shows the progress", pending.join(", ")));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether one of these copies has been prepared for a restore of the cluster.
pub(super) fn has_prepared(settings: &Settings, names: &[String]) -> bool {
    names.iter().any(|name| Accepted::open(settings, name).is_ok_and(|copy| copy.data_dir().is_some()))
}

/// Fails if the cluster is switching to this copy, or has switched and not moved it into place yet.
pub(super) fn require_unused(settings: &Settings, snapshot: &Snapshot, name: &str) -> Result<(), Failure> {
    let id = Accepted::open(settings, name).ok().and_then(|copy| copy.data_dir());
    let is_awaited = awaited_source(&snapshot.view).is_some()
        && snapshot.view.rule.as_ref().map(|it| it.leader_copy) == id;
    if is_awaited
        || find(&snapshot.contents).is_some_and(|it| !it.has_ended() && is_for(&it.goal, settings, name))
    {
        return Err(Failure::not_done(format!(
            "copy {name} is becoming the cluster's data; see `primacy procedure`"
        )));
    }
    Ok(())
}
