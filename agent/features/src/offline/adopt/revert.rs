//! `primacy adopt --revert`: hands a member back to Patroni, after a complete or an unfinished adoption.

use super::report::Report;
use super::source::{Adoption, Source};
use crate::command::access::store_client;
use crate::command::failure::Failure;
use anyhow::Context as _;
use primacy_core::policy::adopt;
use primacy_guard::client::{Client, Location};
use primacy_guard::server::Options;
use primacy_instance::adoption::{self, Candidate, step_deadline};
use primacy_store::adoption::delete_records;
use primacy_store::peer::contact::{Contact, Port};
use primacy_store::remove_consul_primary;

pub async fn run(args: &Adoption<'_>) -> Result<(), Failure> {
    let mut report = Report::default();
    let source = Source::read(args, &mut report).await?;
    let settings = &source.settings;
    let _lock = adoption::lock(settings)?;
    let local = Candidate::examine(settings).await?;
    if !source.is_paused() {
        report.steps.push("the cluster is not paused; run `primacy pause`, then stop all agents".to_owned());
    }
    if source.system().is_some_and(|system| system != local.data.system) {
        report
            .blockers
            .push("this server belongs to another cluster; correct scope or postgresql.data_dir".to_owned());
    }
    if adopt::cluster_exists(&source.snapshot.view) {
        check_agents_stopped(&source, args, &mut report).await;
    }
    report.require_clear()?;
    args.operator.notify(&format!(
        "This deletes the election records and loss reports below {}primacy/. No data directory loses a transaction.",
        settings.prefix
    ));
    // The records go first: once they are deleted, no agent can lead or follow in this cluster.
    if !delete_records(&store_client(settings)?, &source.snapshot).await.map_err(Failure::write_failed)? {
        return Err(Failure::not_done("the cluster's records changed meanwhile; stop all agents and retry"));
    }
    release_guard(&local).await.context("could not release the guard")?;
    let released = local.postgres.release(local.server.as_ref(), step_deadline()).await;
    released.context("could not release PostgreSQL; it is safe to repeat the command")?;
    let removed = remove_consul_primary(settings).await;
    if let Some(name) = removed
        .context("could not remove the primary's service from Consul; it is safe to repeat the command")?
    {
        args.operator.notify(&format!(
            "Removed the Consul service {name}, which Patroni would not update. Its clients must use the tag primary instead."
        ));
    }
    local.end()?;
    args.operator.print(&format!(
        "{} no longer belongs to Primacy; once all members are reverted, start Patroni and run `patronictl resume`",
        settings.name
    ))
}

/// PostgreSQL keeps running, so only the agents count.
async fn check_agents_stopped(source: &Source, args: &Adoption<'_>, report: &mut Report) {
    for Contact { name, agent, .. } in
        args.operator.contact_all(&source.settings, &source.snapshot, None).await.0
    {
        match agent {
            Port::Open => report.steps.push(format!("an agent or Patroni is running on {name}; stop it")),
            Port::Unknown(_) if !args.exclude.contains(&name) => report.blockers.push(format!(
                "{name} is unreachable and may still run its agent; if that is off for good, pass --exclude {name}"
            )),
            Port::Unknown(_) | Port::Closed => {}
        }
    }
}

/// Ends the guard's supervision. It would otherwise kill a standby that Patroni promotes.
async fn release_guard(local: &Candidate) -> anyhow::Result<()> {
    let options = Options { run_dir: local.run_dir(), data_dir: local.data_dir(), watchdog: None };
    let location = Location { program: primacy_guard::client::program()?, options };
    let Some((guard, _)) = Client::attach(&location).await else { return Ok(()) };
    Ok(guard.release(step_deadline()).await?)
}
