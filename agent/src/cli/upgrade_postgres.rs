//! `primacy upgrade-postgres`.

use super::args::UpgradePostgresArgs;
use super::backup::accept::{await_standbys, show_waits};
use super::cluster::{read_cluster, settings, store_client};
use super::failure::{Code, Failure};
use super::provision::quoted;
use super::terminal::{confirm, confirm_loss, notify, print, print_line};
use crate::config::Settings;
use crate::procedure::command::{begin, follow, require_none, result};
use crate::procedure::old_directories;
use crate::store::StoreClient;
use crate::store::directory::Contents;
use crate::store::member_key::field;
use crate::store::procedure::{find, too_old_for_upgrade};
use primacy_core::policy::procedure::{Cleanup, Goal, Procedure, Upgrade};
use primacy_postgres::Version;
use std::collections::BTreeSet;

const CONSEQUENCES: &str = "Writes pause while pg_upgrade runs, and all sessions end, except those through PgBouncer in transaction mode.
A failure before the switch returns to the old version with every commit. After the switch, the old data directories cannot be \
started, and the only way back is to restore a backup, which loses all later commits.";

pub async fn run(args: &UpgradePostgresArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let Some(to) = &args.to else { return delete_old(&settings, args).await };
    let to = Version::parse(to).map_err(|error| Failure::not_done(format!("--to: {error}")))?;
    let (contents, store) = (read_cluster(&settings).await?.contents, store_client(&settings)?);
    let is_same = |goal: &Goal| matches!(goal, Goal::Upgrade(it) if !it.is_check && !args.check && it.to == to.to_string());
    let begun = match find(&contents).filter(|it| !it.has_ended() && is_same(&it.goal)) {
        Some(begun) => begun,
        None => {
            let mut goal = check(&store, &contents, args, to).await?;
            let losses = goal.losses.iter().fold(String::new(), |text, loss| format!("{text}\n  - {loss}"));
            if args.check {
                let losses = (!losses.is_empty()).then(|| {
                    format!(
                        ". It needs --accept-loss or your confirmation, because it does not keep:{losses}"
                    )
                });
                return print(&format!(
                    "the cluster can be upgraded to PostgreSQL {to}{}",
                    losses.unwrap_or_default()
                ));
            }
            let question = format!("Upgrade the cluster to PostgreSQL {to}?");
            CONSEQUENCES.lines().for_each(notify);
            if losses.is_empty() {
                confirm(args.force || args.accept_loss, &question)?;
            } else {
                confirm_loss(args.accept_loss, &format!("The upgrade does not keep:{losses}"), &question)?;
            }
            (goal.is_check, goal.rehearses, goal.accepts_loss) =
                (false, false, args.accept_loss || !losses.is_empty());
            goal.unregisters = true;
            begin(&store, &Goal::Upgrade(goal), is_same).await?
        }
    };
    notify(
        "The agents continue without this command. Before the switch, `primacy procedure --abort` returns to the old version.",
    );
    let ended = tokio::select! {
        ended = follow(&store, &begun, notify) => ended?,
        never = show_waits(&settings) => match never {},
    };
    outcome(&ended, "The upgrade was aborted; the cluster continues on the old version, with every commit")?;
    await_standbys(&settings).await?;
    print_line(&format!("upgraded the cluster to PostgreSQL {to}"))?;
    print(&old_paths(&settings).await)
}

/// Tells the operator exactly what may be deleted on each member. The upgrade is complete, so this does not fail.
async fn old_paths(settings: &Settings) -> String {
    let see_manual = "see \"Deleting the old directories\" in docs/operations/upgrades.md";
    let Ok(snapshot) = read_cluster(settings).await else {
        return format!("The members could not be asked for the old version's directories; {see_manual}.");
    };
    let mut text = "Once the new version has a backup, `primacy upgrade-postgres --delete-old` deletes these paths of the old one. Other \
                    directories named *.aside-* can hold the only copy of some commits.\n"
        .to_owned();
    let mut names: BTreeSet<&str> = snapshot.view.members.keys().map(|name| name.as_str()).collect();
    names.extend(snapshot.contents.members.keys().map(String::as_str));
    for name in names {
        let paths = match snapshot.contents.members.get(name) {
            Some(member) => old_directories::ask(&settings.rest, member).await,
            None => Err(anyhow::anyhow!("it is not running")),
        };
        let line = match paths {
            Ok(paths) if paths.is_empty() => "none".to_owned(),
            Ok(paths) => paths.iter().map(|path| quoted(path)).collect::<Vec<_>>().join(" "),
            Err(error) => format!("unknown ({error:#}); {see_manual}"),
        };
        text += &format!("\n  {name}: {line}");
    }
    text
}

/// Has the agents check the upgrade, and returns its goal with their findings.
async fn check(
    store: &StoreClient,
    contents: &Contents,
    args: &UpgradePostgresArgs,
    to: Version,
) -> Result<Upgrade, Failure> {
    let refuse = |why: String| Failure::not_done(format!("{why}; nothing was done"));
    let is_same = |goal: &Goal| matches!(goal, Goal::Upgrade(it) if it.is_check && it.to == to.to_string());
    if !find(contents).is_some_and(|it| is_same(&it.goal)) {
        require_none(contents)?;
    }
    require_recent_agents(contents)?;
    let leader = contents
        .leader_name()
        .ok_or_else(|| refuse("the cluster has no primary; see `primacy list`".to_owned()))?;
    let present = contents
        .members
        .get(leader)
        .and_then(|key| Version::parse(&key.get(field::POSTGRES_MAJOR).known()?).ok());
    if let Some(present) = present.filter(|present| *present >= to) {
        return Err(refuse(format!(
            "--to: the cluster runs PostgreSQL {present}, and can be upgraded only to a later major version. For a minor release, install \
             it and run `primacy restart --rolling`"
        )));
    }
    let mut goal = Upgrade::new(leader.into(), to.to_string());
    let bin_dir = args
        .bin_dir
        .as_ref()
        .map(std::path::absolute)
        .transpose()
        .map_err(|error| refuse(format!("--bin-dir: {error}")))?;
    (goal.is_check, goal.rehearses, goal.bin_dir) =
        (true, !args.no_rehearsal, bin_dir.map(|dir| dir.to_string_lossy().into_owned()));
    let ended = follow(store, &begin(store, &Goal::Upgrade(goal.clone()), is_same).await?, notify).await?;
    outcome(&ended, "Nothing was changed")?;
    if let Goal::Upgrade(checked) = ended.goal {
        warn_about_checksums(&checked);
        goal.losses = checked.losses;
    }
    Ok(goal)
}

fn require_recent_agents(contents: &Contents) -> Result<(), Failure> {
    match too_old_for_upgrade(contents).join(", ") {
        old if old.is_empty() => Ok(()),
        old => Err(Failure::not_done(format!(
            "the agent of {old} is of an earlier release, and would not verify its data; upgrade it. Nothing was done"
        ))),
    }
}

/// All members get the primary's setting.
fn warn_about_checksums(checked: &Upgrade) {
    for (name, has_checksums) in &checked.checksums {
        if checked.lacks_checksums(name) {
            notify(&format!("warning: {name} lacks the primary's data checksums, so it will be cloned"));
        } else if *has_checksums && checked.checksums.get(&checked.source) == Some(&false) {
            notify(&format!("warning: {name} will lose its data checksums, because the primary has none"));
        }
    }
}

/// `--delete-old`: has the agents check their data and name the old directories, asks, and has them repeat the checks and delete.
async fn delete_old(settings: &Settings, args: &UpgradePostgresArgs) -> Result<(), Failure> {
    let contents = read_cluster(settings).await?.contents;
    let store = store_client(settings)?;
    require_none(&contents)?;
    require_recent_agents(&contents)?;
    let run = async |is_check: bool| {
        let mut goal = Cleanup::default();
        goal.is_check = is_check;
        goal.waives_backup = args.without_backup;
        let begun = begin(&store, &Goal::Cleanup(goal), |_| false).await?;
        let ended = follow(&store, &begun, notify).await?;
        outcome(&ended, "Nothing was deleted")?;
        Ok::<_, Failure>(matches!(ended.goal, Goal::Cleanup(found) if !found.members.is_empty()))
    };
    if !run(true).await? {
        return print_line("no member has a directory of an old version to delete");
    }
    if args.check {
        return print_line("these directories can be deleted");
    }
    confirm(args.force, "Delete these directories?")?;
    run(false).await?;
    print_line("deleted the old version's directories")
}

fn outcome(ended: &Procedure, consequence: &str) -> Result<(), Failure> {
    result(&ended.stage).map_err(|Failure(code, why)| {
        Failure(code, if code == Code::NotDone { format!("{why}\n{consequence}") } else { why })
    })
}
