//! `primacy promote-cluster` and `primacy demote-cluster`.

mod risks;

use super::args::{DemoteArgs, PromoteArgs};
use super::cluster::{read_cluster, settings};
use super::failure::{Code, Failure};
use super::survey::contact_members;
use super::terminal::{confirm_loss, notify, print_line, printable};
use crate::config::{Section, Settings, StandbyCluster};
use crate::control::stopped_demotion::{self, Request};
use crate::instance::offline;
use crate::instance::other_site::{self, OtherSite, Server};
use crate::peer::contact::{Contact, Contacts};
use crate::procedure::command::require_none;
use crate::store::directory::{ARCHIVER_TIMEOUT, Contents, Member};
use crate::store::member_key::field;
use crate::store::procedure::find;
use crate::store::snapshot::Snapshot;
use primacy_core::instance::Data;
use primacy_core::policy::procedure::Goal;
use primacy_core::policy::standby_cluster::{has_written, is_standby_cluster};
use primacy_core::store::View;
use primacy_core::{Position, lineage};
use risks::{Received, Risk};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a promotion waits for the upstream's last WAL before it refuses.
const WAL_TIMEOUT: Duration = Duration::from_secs(15);

pub async fn promote(args: &PromoteArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let snapshot = read_cluster(&settings).await?;
    check_state(&snapshot, false)?;
    let members = contact_members(&settings, &snapshot, None).await;
    // Without the section, an earlier command has begun the promotion.
    if let Some(upstream) = snapshot.contents.standby_cluster().transpose() {
        let risk = match (upstream, OtherSite::new(&settings).await) {
            (Ok(upstream), Ok(site)) => promotion_risk(&settings, &site, &upstream, &members).await?,
            (Err(invalid), _) => Risk::Loss(format!("The other site cannot be checked: {invalid}")),
            (_, Err(error)) => unchecked(&error),
        };
        confirm(args, risk, "Make this cluster writable? Primacy cannot fence the other site.")?;
    }
    store(args, &settings, Value::Null).await?;
    let (leader, end) = wait_for_leader(&settings, false, args).await?;
    let deadline = Instant::now() + ARCHIVER_TIMEOUT;
    let is_held =
        |snapshot: Snapshot| snapshot.contents.members.get(&leader).is_some_and(Member::awaits_archiver);
    while Instant::now() < deadline && read_cluster(&settings).await.is_ok_and(is_held) {
        sleep(POLL_INTERVAL).await;
    }
    print_line(&format!("the cluster is promoted: {leader} is the primary{end}"))?;
    print_line(
        "the other site is not fenced: unless it is demoted or stays stopped, both sites accept writes",
    )
}

/// Examines the upstream, repeatedly while its last WAL may still arrive.
async fn promotion_risk(
    settings: &Settings,
    site: &OtherSite,
    upstream: &StandbyCluster,
    members: &Contacts,
) -> Result<Risk, Failure> {
    let deadline = Instant::now() + WAL_TIMEOUT;
    loop {
        let servers = site.servers(&upstream.hosts).await;
        let Snapshot { view, contents, .. } = read_cluster(settings).await?;
        let system = view.initialize.as_ref().and_then(|initialize| initialize.system);
        let leader = contents.leader.as_ref().and_then(|(name, _)| contents.members.get(name));
        let (Some(system), Some(heartbeat), Some(leader)) = (system, &view.beat, leader) else {
            return Err(no_history());
        };
        let own = match site.servers(leader.address().as_slice()).await.pop() {
            Some((_, Server::Standby(own))) => Some(own),
            _ => None,
        };
        let end = own.as_ref().map_or(heartbeat.end, |own| own.position.lsn.max(heartbeat.end));
        let received = Received {
            end,
            has_shutdown: site.has_shutdown_at(end).await,
            is_own: own.as_ref().is_none_or(|own| has_written(&view, own)),
            has_diverged: leader.is_set(field::DIVERGED),
        };
        let timeline = own.as_ref().map(|own| own.position.epoch).unwrap_or_default();
        let mut risk = risks::of_promotion(&servers, system, own.as_ref(), received);
        if let (Risk::None(_), Some(command)) = (&risk, &upstream.restore_command)
            && let Some(later) = site.later_timeline(command, timeline).await
        {
            risk = Risk::Pending(format!(
                "The archive has timeline {later}, which this cluster has not reached. The other site may accept writes \
                 again, and its commits would be lost"
            ));
        }
        let ahead = risks::of_member_ahead(members, Position { epoch: timeline, lsn: end });
        if ahead.is_none() && !matches!(risk, Risk::Pending(_)) || Instant::now() >= deadline {
            report_servers(&servers);
            return Ok(ahead.unwrap_or(risk));
        }
        sleep(POLL_INTERVAL * 2).await;
    }
}

pub async fn demote(args: &DemoteArgs) -> Result<(), Failure> {
    // Other tools expect a single port to be a number.
    let port = args.port.as_ref().map(|text| text.parse::<u16>().map_or_else(|_| json!(text), Value::from));
    let section = json!({ "host": args.host, "port": port, "restore_command": args.restore_command,
        "primary_slot_name": args.primary_slot_name,
    });
    let upstream = StandbyCluster::parse(&section).map_err(Failure::not_done)?;
    let upstream =
        upstream.ok_or_else(|| Failure::not_done("--host or --restore-command must not be empty"))?;
    let (args, settings) = (&args.common, settings(&args.common.cluster)?);
    match read_cluster(&settings).await {
        Ok(snapshot) => demote_in_store(args, &settings, &snapshot, section, &upstream).await?,
        Err(Failure(Code::Unreachable, why)) if !settings.client_only && !settings.witness => {
            demote_member(args, &settings, &why, section, &upstream).await?;
        }
        Err(failure) => return Err(failure),
    }
    if let Some(slot) = &upstream.slot {
        print_line(&format!("the slot {slot} must exist on the upstream; Primacy does not create it"))?;
    }
    Ok(())
}

async fn demote_in_store(
    args: &PromoteArgs,
    settings: &Settings,
    snapshot: &Snapshot,
    section: Value,
    upstream: &StandbyCluster,
) -> Result<(), Failure> {
    check_state(snapshot, true)?;
    let is_running = contact_members(settings, snapshot, None).await.0.iter().any(Contact::is_running);
    let is_upstream = |address| upstream.hosts.contains(&address);
    let mut members = snapshot.contents.members.iter();
    if let Some((name, _)) = members.find(|(_, member)| member.address().is_some_and(is_upstream)) {
        return Err(Failure::not_done(format!(
            "--host names {name}, a member of this cluster; run the command at the site that is to become the standby"
        )));
    }
    let risk = match elected_wal(&snapshot.view) {
        _ if upstream.hosts.is_empty() => {
            Risk::None("no commit is discarded; the other site cannot be checked through an archive".into())
        }
        Some(own) => demotion_risk(settings, upstream, &own, false).await,
        None => Risk::Loss(
            "The store does not describe this cluster's WAL, so the upstream cannot be checked".into(),
        ),
    };
    confirm(args, risk, &demotion_question(upstream))?;
    store(args, settings, section).await?;
    // A leader that this host cannot reach may still be running.
    if !is_running && loses_leader(args, settings, snapshot).await {
        return print_line("the cluster is demoted; start its agents, and no member will become writable");
    }
    let (leader, end) = wait_for_leader(settings, true, args).await?;
    print_line(&format!("the cluster is demoted: {leader} is the standby leader{end}"))
}

/// Whether the cluster has no leader, at the latest once the key of a stopped one has expired.
async fn loses_leader(args: &PromoteArgs, settings: &Settings, snapshot: &Snapshot) -> bool {
    let heartbeat = |snapshot: &Snapshot| snapshot.view.beat.as_ref().map(|heartbeat| heartbeat.revision);
    let deadline = Instant::now() + Duration::from_secs(args.timeout.into());
    while Instant::now() < deadline
        && let Ok(current) = read_cluster(settings).await
    {
        if current.contents.leader.is_none() || heartbeat(&current) != heartbeat(snapshot) {
            return current.contents.leader.is_none();
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// Leaves the demotion for the agent of this stopped member, because the store is unreachable for the reason `why`.
async fn demote_member(
    args: &PromoteArgs,
    settings: &Settings,
    why: &str,
    section: Value,
    upstream: &StandbyCluster,
) -> Result<(), Failure> {
    let instance = offline::inspect(settings.clone()).await.map_err(|error| {
        Failure(
            Code::Unreachable,
            format!("{why}; without the store, only a stopped member can be demoted: {error:#}"),
        )
    })?;
    let (name, own) = (&settings.name, &instance.data);
    report(&format!("the store was not reached; {name} is stopped, and its WAL ends at {}", own.position));
    let others = contact_members(settings, &Snapshot::default(), Some(name.as_str())).await;
    let risk = match upstream.restore_command.as_ref().filter(|_| upstream.hosts.is_empty()) {
        None => demotion_risk(settings, upstream, own, true).await,
        Some(command) => match other_site::later_timeline(&instance.postgres, command, own.position.epoch)
            .await
        {
            Some(timeline) => {
                Risk::None(format!("no commit is discarded; the archive continues on timeline {timeline}"))
            }
            None => Risk::Loss(
                "The archive shows no promotion of another site, so this cluster may still be in use".into(),
            ),
        },
    };
    confirm(args, risk, &demotion_question(upstream))?;
    if others.0.iter().any(Contact::is_primary) {
        report(
            "warning: another member is writable now; run this command there too, which takes effect at once",
        );
    }
    let run_dir = instance.postgres.current_settings().run_dir.clone();
    Request { standby_cluster: section, epoch: instance.saved.highest.max(own.position.epoch) }
        .save(&run_dir)?;
    print_line(&format!(
        "{name} will demote the cluster when its agent starts; to cancel that, delete {}",
        stopped_demotion::path(&run_dir).display()
    ))?;
    print_line(
        "run this command on every other member before you start any agent, or that member may become writable",
    )
}

fn demotion_question(upstream: &StandbyCluster) -> String {
    format!("Stop all writes, drop any permanent logical slots, and replicate from {}?", upstream.describe())
}

async fn demotion_risk(settings: &Settings, upstream: &StandbyCluster, own: &Data, is_stopped: bool) -> Risk {
    let servers = match OtherSite::new(settings).await {
        Ok(site) => site.servers(&upstream.hosts).await,
        Err(error) => return unchecked(&error),
    };
    report_servers(&servers);
    risks::of_demotion(&servers, own, is_stopped)
}

/// The WAL of the last active leader, as the store describes it.
fn elected_wal(view: &View) -> Option<Data> {
    let (epoch, lsn) = (view.rule.as_ref()?.epoch, view.beat.as_ref()?.end);
    let forks = lineage::path(view, epoch)?
        .into_iter()
        .map(|(epoch, _)| Some((epoch, view.epochs.get(&epoch)?.fork?)));
    let forks = Arc::new(forks.collect::<Option<_>>()?);
    Some(Data { system: view.initialize.as_ref()?.system?, position: Position { epoch, lsn }, forks })
}

fn no_history() -> Failure {
    Failure::not_done(
        "the store does not describe this cluster's WAL; see `primacy list` and the members' logs",
    )
}

fn unchecked(error: &anyhow::Error) -> Risk {
    Risk::Loss(format!("The other site cannot be checked from here: {error:#}. Run the command on a member"))
}

fn report(line: &str) {
    notify(&printable(line));
}

fn report_servers(servers: &risks::Servers) {
    servers.iter().for_each(|server| report(&format!("upstream: {}", risks::describe(server))));
}

/// `--force` skips the question, but only `--accept-loss` overrides a precondition.
fn confirm(args: &PromoteArgs, risk: Risk, question: &str) -> Result<(), Failure> {
    match risk {
        Risk::None(effect) => {
            report(&effect);
            super::terminal::confirm(args.force || args.accept_loss, question)
        }
        Risk::Pending(warning) | Risk::Loss(warning) => {
            if args.accept_loss {
                report(&format!("warning: {warning}"));
            }
            confirm_loss(args.accept_loss, &warning, question)
        }
        Risk::Refused(why) => Err(Failure::not_done(format!("{why}; nothing was done"))),
    }
}

/// Writes the `standby_cluster` section.
async fn store(args: &PromoteArgs, settings: &Settings, section: Value) -> Result<(), Failure> {
    // A procedure may have begun while the operator was asked.
    require_no_procedure(&read_cluster(settings).await?.contents)?;
    let patch = Section::from_iter([("standby_cluster".to_owned(), section)]);
    super::dynamic::store(&args.cluster, settings, patch).await
}

fn check_state(snapshot: &Snapshot, standby: bool) -> Result<(), Failure> {
    let is_configured = snapshot.contents.standby_cluster().is_ok_and(|cluster| cluster.is_some() == standby);
    let refusal = if is_configured && is_standby_cluster(&snapshot.view) == standby {
        match standby {
            true => "this is a standby cluster already; change its upstream with `primacy edit-config`",
            false => "this is not a standby cluster",
        }
    } else if snapshot.contents.is_paused() {
        "the cluster is in maintenance mode; run `primacy resume` first"
    } else if snapshot.contents.leader.is_none() && !standby {
        "the cluster has no leader; start its agents, or run `primacy failover`"
    } else {
        return require_no_procedure(&snapshot.contents);
    };
    Err(Failure::not_done(refusal))
}

/// Fails while a procedure is in progress. An automatic restart gives way to an operator, as it does for other procedures.
fn require_no_procedure(contents: &Contents) -> Result<(), Failure> {
    match find(contents).map(|procedure| procedure.goal) {
        Some(Goal::Restart(restart)) if restart.is_automatic => Ok(()),
        Some(_) | None => require_none(contents),
    }
}

async fn wait_for_leader(
    settings: &Settings,
    standby: bool,
    args: &PromoteArgs,
) -> Result<(String, String), Failure> {
    let limit = Duration::from_secs(args.timeout.into());
    let (deadline, role) = (Instant::now() + limit, if standby { "standby_leader" } else { "primary" });
    while Instant::now() < deadline {
        // The change is stored, so an etcd outage now is no reason to report a failure.
        if let Ok(Snapshot { contents, view, .. }) = read_cluster(settings).await
            && let Some(lease) = view.reign.as_ref().filter(|_| is_standby_cluster(&view) == standby)
            && let Some(leader) = contents.members.get(lease.holder.as_str())
            && (leader.role.as_str(), leader.state.as_str()) == (role, "running")
        {
            let end = match view.epochs.get(&lease.epoch).and_then(|record| record.fork) {
                Some(fork) if !standby => Some(format!("; timeline {} branched at {fork}", lease.epoch)),
                _ => view.beat.as_ref().map(|heartbeat| format!("; its WAL ends at {}", heartbeat.end)),
            };
            return Ok((lease.holder.to_string(), end.unwrap_or_default()));
        }
        sleep(POLL_INTERVAL).await;
    }
    let message = format!(
        "the configuration is changed, but no member has the role {role} yet; see `primacy list` and the leader's log"
    );
    Err(Failure(Code::Unknown, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::policy::procedure::{Procedure, Restart, Stage, Upgrade};

    fn demotion_during(procedure: &Procedure) -> Result<(), Failure> {
        let mut snapshot = Snapshot::default();
        snapshot.contents.update_note("procedure", json!(procedure).to_string().as_bytes());
        check_state(&snapshot, true)
    }

    #[test]
    fn a_procedure_of_an_operator_excludes_a_demotion() {
        let begin = |goal| Procedure::begin(None, goal).expect("none is in progress");
        let mut upgrade = begin(Goal::Upgrade(Upgrade::new("a".into(), "18".into())));
        let Failure(_, why) = demotion_during(&upgrade).expect_err("the upgrade is in progress");
        assert!(why.contains("the upgrade to PostgreSQL 18 is in progress"), "{why}");
        upgrade.enter(Stage::Complete);
        assert!(demotion_during(&upgrade).is_ok());
        let mut restart = Restart::default();
        restart.is_automatic = true;
        assert!(demotion_during(&begin(Goal::Restart(restart))).is_ok());
    }
}
