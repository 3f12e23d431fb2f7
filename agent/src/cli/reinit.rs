//! `primacy reinit`: re-clones a standby.

use super::args::{ReinitArgs, Role};
use super::cluster::{members, read_cluster, settings_and_names};
use super::events;
use super::failure::{Code, Failure};
use super::survey::contact_members;
use super::switchover::report;
use super::terminal::{confirm, confirm_loss, notify, print_line};
use primacy_features::command::request;
use primacy_member::http::{self, Answer};
use primacy_member::settings::Settings;
use primacy_member::settings::{Endpoint, Rest};
use serde_json::json;
use std::ops::ControlFlow;

pub(super) async fn run(args: &ReinitArgs) -> Result<(), Failure> {
    let (settings, mut names) = settings_and_names(&args.of)?;
    if args.of.cluster.scope.is_none() {
        names.push(settings.name.to_string());
    } else if names.is_empty() {
        return Err(Failure::not_done("name the member to re-clone after the cluster's name"));
    }
    let snapshot = read_cluster(&settings).await?;
    let targets = members(&snapshot.contents, &names, Role::Any)?;
    contact_members(&settings, &snapshot, None).await;
    for (name, address) in targets {
        reinit(args, &settings, &name, &address).await?;
    }
    Ok(())
}

async fn reinit(
    args: &ReinitArgs,
    settings: &Settings,
    name: &str,
    address: &Endpoint,
) -> Result<(), Failure> {
    let rest = &settings.rest;
    let fate = if args.delete_old_data {
        "is deleted, with its older ones, if the clone needs their space"
    } else {
        "is kept in quarantine"
    };
    notify(&format!("{name} stops serving clients until it is cloned. Its present data directory {fate}."));
    confirm(args.force || args.accept_loss, &format!("Re-clone {name}?"))?;
    let request = async |consent: bool| {
        let body = json!({"consent": consent, "from_leader": args.from_leader, "delete_old_data": args.delete_old_data}).to_string();
        let response = request::post(settings, address, "/reinitialize", &body, http::RESPONSE_TIMEOUT).await;
        response.map_err(|error| Failure::request_failed(address, error))
    };
    let before = if args.wait { events::last_id(rest, address).await? } else { 0 };
    let mut answer = request(false).await?;
    if let Some(loss) = answer.loss() {
        confirm_loss(args.accept_loss, &format!("{name}: {loss}"), &format!("Re-clone {name} anyway?"))?;
        answer = request(true).await?;
    }
    report(Answer { text: format!("{name}: {}", answer.text), ..answer })?;
    if args.wait { print_until_following(rest, address, before).await } else { Ok(()) }
}

/// Prints the member's events after the ID `before`, until it follows the primary again.
async fn print_until_following(rest: &Rest, address: &Endpoint, before: u64) -> Result<(), Failure> {
    let mut done = false;
    events::for_each(rest, address, &format!("since={before}"), |line| {
        print_line(&events::format_event(line))?;
        done = events::parse(line)["kind"] == "follows";
        Ok(if done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
    .await?;
    if done {
        Ok(())
    } else {
        Err(Failure(Code::Unknown, format!("{address}: the agent stopped before the re-clone finished")))
    }
}
