//! `primacy promote-cluster` and `primacy demote-cluster`.

mod risks;

use super::args::{DemoteArgs, PromoteArgs};
use super::cluster::{read_cluster, settings};
use super::failure::{Code, Failure};
use super::survey::contact_members;
use super::terminal::{confirm_loss, notify, print_line, printable};
use primacy_core::policy::procedure::Goal;
use primacy_core::policy::site_change::{Demotion, Risk, Severity};
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_features::procedure::command::require_none;
use primacy_features::stopped_demotion::{self, Request};
use primacy_instance::{offline, other_site};
use primacy_member::settings::{Section, Settings, StandbyCluster};
use primacy_store::peer::contact::Contact;
use primacy_store::records::directory::{ARCHIVER_TIMEOUT, Contents, Member};
use primacy_store::records::member_key::field;
use primacy_store::records::procedure::find;
use primacy_store::records::snapshot::Snapshot;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn promote(args: &PromoteArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let snapshot = read_cluster(&settings).await?;
    check_state(&snapshot, false)?;
    confirm_promotion(&settings, &snapshot, args.into()).await?;
    store(args, &settings, Value::Null).await?;
    let NewLeader { name: leader, end } = wait_for_leader(&settings, false, args).await?;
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

/// The options of a command that answer its questions.
#[derive(Clone, Copy)]
pub(super) struct Consent {
    pub force: bool,
    pub accept_loss: bool,
}

impl From<&PromoteArgs> for Consent {
    fn from(args: &PromoteArgs) -> Consent {
        Consent { force: args.force, accept_loss: args.accept_loss }
    }
}

/// Checks the other site before the `standby_cluster` section is removed.
pub(super) async fn confirm_promotion(
    settings: &Settings,
    snapshot: &Snapshot,
    consent: Consent,
) -> Result<(), Failure> {
    let members = contact_members(settings, snapshot, None).await;
    let risk = match snapshot.contents.standby_cluster() {
        // An earlier command has begun the promotion.
        Ok(None) => return Ok(()),
        Ok(Some(_)) if snapshot.contents.leader.is_none() => {
            Risk::unverified("The other site cannot be compared with a cluster that has no leader".to_owned())
        }
        Ok(Some(upstream)) => risks::of_promotion(settings, &upstream, &members).await?,
        Err(invalid) => Risk::unverified(format!("The other site cannot be checked: {invalid}")),
    };
    confirm(consent, risk, "Make this cluster writable? Primacy cannot fence the other site.")
}

pub(super) async fn demote(args: &DemoteArgs) -> Result<(), Failure> {
    // Other tools expect a single port to be a number.
    let port = args.port.as_ref().map(|text| text.parse::<u16>().map_or_else(|_| json!(text), Value::from));
    let section = json!({
        "host": args.host,
        "port": port,
        "restore_command": args.restore_command,
        "primary_slot_name": args.primary_slot_name,
    });
    let upstream = StandbyCluster::parse(&section).map_err(Failure::not_done)?;
    let upstream =
        upstream.ok_or_else(|| Failure::not_done("--host or --restore-command must not be empty"))?;
    let args = &args.common;
    let settings = settings(&args.cluster)?;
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
            "--host names {name}, a member of this cluster; run the command at the site that is to become \
             the standby"
        )));
    }
    let facts = Demotion { own: risks::elected_wal(&snapshot.view), ..Demotion::default() };
    let mut risk = risks::of_demotion(settings, upstream, facts).await;
    let slots = logical_slots(snapshot);
    if !slots.is_empty() && risk.severity != Severity::Refused {
        risk = Risk::unverified(format!(
            "{}. The logical slots {} would be dropped, with any changes that their consumers have not read",
            risk.text.trim_end_matches('.'),
            slots.join(", ")
        ));
    }
    confirm(args.into(), risk, &demotion_question(upstream))?;
    store(args, settings, section).await?;
    // A leader that this host cannot reach may still be running.
    if !is_running && loses_leader(args, settings, snapshot).await {
        return print_line("the cluster is demoted; start its agents, and no member will become writable");
    }
    let NewLeader { name: leader, end } = wait_for_leader(settings, true, args).await?;
    print_line(&format!("the cluster is demoted: {leader} is the standby leader{end}"))
}

/// The permanent logical slots of the primary.
fn logical_slots(snapshot: &Snapshot) -> Vec<String> {
    let leader = snapshot.contents.leader_name().and_then(|name| snapshot.contents.members.get(name));
    leader.and_then(|key| key.get(field::LOGICAL_SLOTS).known()).unwrap_or_default().into_keys().collect()
}

/// Whether the cluster has no leader, at the latest once the key of a stopped one has expired.
async fn loses_leader(args: &PromoteArgs, settings: &Settings, snapshot: &Snapshot) -> bool {
    let heartbeat =
        |snapshot: &Snapshot| snapshot.view.heartbeat.as_ref().map(|heartbeat| heartbeat.revision);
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

/// Leaves the demotion for the agent of this stopped member, because the store is unreachable for the reason
/// `why`.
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
    let name = &settings.name;
    let own = &instance.data;
    report(&format!("the store was not reached; {name} is stopped, and its WAL ends at {}", own.position));
    let others = contact_members(settings, &Snapshot::default(), Some(name.as_str())).await;
    let mut facts = Demotion { own: Some(own.clone()), is_stopped: true, ..Demotion::default() };
    if upstream.hosts.is_empty()
        && let Some(command) = &upstream.restore_command
    {
        facts.later_timeline =
            other_site::later_timeline(&instance.postgres, command, own.position.epoch).await;
    }
    let risk = risks::of_demotion(settings, upstream, facts).await;
    confirm(args.into(), risk, &demotion_question(upstream))?;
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
        "run this command on every other member before you start any agent, or that member may become \
         writable",
    )
}

fn demotion_question(upstream: &StandbyCluster) -> String {
    format!("Stop all writes, drop any permanent logical slots, and replicate from {}?", upstream.describe())
}

fn report(line: &str) {
    notify(&printable(line));
}

/// `--force` skips the question, but only `--accept-loss` overrides a precondition.
fn confirm(args: Consent, risk: Risk, question: &str) -> Result<(), Failure> {
    if risk.is_permitted() {
        report(&risk.text);
        return super::terminal::confirm(args.force || args.accept_loss, question);
    }
    if risk.severity != Severity::Loss {
        return Err(Failure::not_done(format!("{}; nothing was done", risk.text)));
    }
    if args.accept_loss {
        report(&format!("warning: {}", risk.text));
    }
    confirm_loss(args.accept_loss, &risk.text, question)
}

/// Writes the `standby_cluster` section.
async fn store(args: &PromoteArgs, settings: &Settings, section: Value) -> Result<(), Failure> {
    // A procedure may have begun while the operator was asked.
    require_no_procedure(&read_cluster(settings).await?.contents)?;
    let patch = Section::from_iter([("standby_cluster".to_owned(), section)]);
    super::config_patch::store(&args.cluster, settings, patch).await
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

/// Fails while a procedure is in progress. An automatic restart gives way to an operator, as it does for
/// other procedures.
fn require_no_procedure(contents: &Contents) -> Result<(), Failure> {
    match find(contents).map(|procedure| procedure.goal) {
        Some(Goal::Restart(restart)) if restart.is_automatic => Ok(()),
        Some(_) | None => require_none(contents),
    }
}

/// The leader after a promotion or a demotion.
struct NewLeader {
    name: String,
    /// A clause about the end of its WAL, or nothing.
    end: String,
}

async fn wait_for_leader(
    settings: &Settings,
    standby: bool,
    args: &PromoteArgs,
) -> Result<NewLeader, Failure> {
    let limit = Duration::from_secs(args.timeout.into());
    let deadline = Instant::now() + limit;
    let role = if standby { "standby_leader" } else { "primary" };
    while Instant::now() < deadline {
        // The change is stored, so an etcd outage now is no reason to report a failure.
        if let Ok(Snapshot { contents, view, .. }) = read_cluster(settings).await
            && let Some(lease) = view.lease.as_ref().filter(|_| is_standby_cluster(&view) == standby)
            && let Some(leader) = contents.members.get(lease.holder.as_str())
            && leader.role == role
            && leader.state == "running"
        {
            let end = match view.epochs.get(&lease.epoch).and_then(|record| record.fork) {
                Some(fork) if !standby => Some(format!("; timeline {} branched at {fork}", lease.epoch)),
                _ => view.heartbeat.as_ref().map(|heartbeat| format!("; its WAL ends at {}", heartbeat.end)),
            };
            return Ok(NewLeader { name: lease.holder.to_string(), end: end.unwrap_or_default() });
        }
        sleep(POLL_INTERVAL).await;
    }
    let message = format!(
        "the configuration is changed, but no member has the role {role} yet; see `primacy list` and the \
         leader's log"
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
        let restart = Restart { is_automatic: true, ..Restart::default() };
        assert!(demotion_during(&begin(Goal::Restart(restart))).is_ok());
    }
}
