//! `primacy etcd recover`: replaces an etcd cluster that has lost its quorum.
//!
//! A surviving member or a snapshot may lack the last failover, so the command includes `rebuild-store` and has the same
//! conditions.

use crate::cli::failure::Failure;
use crate::cli::offline::Terminal;
use crate::cli::terminal::{confirm_loss, notify, print};
use futures_util::future::join_all;
use primacy_features::managed_etcd::Recovery;
use primacy_features::offline::rebuild::{Plan, unknown_members};
use primacy_instance::offline;
use primacy_member::settings::{Address, Settings};
use primacy_store::peer::contact::Port;
use std::collections::BTreeMap;
use std::path::Path;

pub(super) async fn run(
    settings: &Settings,
    snapshot: Option<&Path>,
    hosts: &[String],
    accept_loss: bool,
) -> Result<(), Failure> {
    if settings.witness {
        return Err(Failure::not_done(
            "a witness cannot become the primary; run this on the member with the most recent PostgreSQL data",
        ));
    }
    let instance = offline::inspect(settings.clone()).await?;
    let recovery = Recovery::begin(settings)?;
    // The certificate may have expired, or may name a previous address of this host.
    primacy_features::credentials::pki::renew_at_start(settings).await;
    if hosts.is_empty() && recovery.has_moved() {
        return Err(Failure::not_done(
            "this host's address has changed, so the saved addresses of the others may be outdated too; name the present \
             addresses of all hosts with --hosts",
        ));
    }
    let others = recovery.other_members(hosts);
    check_etcd_stopped(&others).await?;
    let old = recovery.read(snapshot).await?;
    let plan = Plan::new(&Terminal, settings, &instance, &old.cluster, hosts).await?;
    if hosts.is_empty() && plan.others.is_empty() && !recovery.knows_members() {
        return Err(unknown_members());
    }
    let keys = match &old.source {
        Some(source) => format!("The keys are taken from {}", source.display()),
        None => {
            "This host has no etcd data or snapshot, so the history is lost, and the dynamic configuration comes from its saved copy"
                .to_owned()
        }
    };
    let me = &settings.name;
    let warning = format!(
        "{}. {keys}. If a majority of the etcd members still have their data, start their agents instead, which loses \
         nothing. Otherwise the other hosts must stay stopped until the agent of {me} is running and they can reach it, or \
         they could elect a second primary",
        plan.warning
    );
    confirm_loss(
        accept_loss,
        &warning,
        &format!("Create a new etcd cluster, with {me} as the next primary?"),
    )?;
    if !accept_loss {
        check_etcd_stopped(&others).await?;
    }
    plan.check_again(settings, accept_loss).await?;
    plan.prepare(settings, &instance).await?;
    recovery.create(&old, &plan.records, others).await?;
    print(&format!(
        "created a new etcd cluster; start the agent of {me} first, then the others, which join by themselves"
    ))
}

/// Prints the state of the other etcd members. One without a quorum may not answer requests, but its port is open.
async fn check_etcd_stopped(others: &BTreeMap<Address, String>) -> Result<(), Failure> {
    let ports = join_all(others.keys().map(Port::probe)).await;
    for (name, port) in others.values().zip(&ports) {
        notify(&match port {
            Port::Open => format!("etcd on {name}: running"),
            Port::Closed => format!("etcd on {name}: stopped"),
            Port::Unknown(why) => format!("etcd on {name}: not reached ({why}); it may be running"),
        });
    }
    match others.values().zip(&ports).find(|(_, port)| **port == Port::Open) {
        None => Ok(()),
        Some((name, _)) => Err(Failure::not_done(format!(
            "etcd member {name} is running; nothing was done. If `primacy etcd status` there shows a quorum, start the \
             agent on this host, which rejoins by itself. Otherwise stop the agent and run `primacy etcd stop` on every \
             host first"
        ))),
    }
}
