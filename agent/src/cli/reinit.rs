//! `primacy reinit`: a member takes a new copy of the primary's data.

use super::dsn::Role;
use super::{Code, Failure, ReinitArgs, confirmed, events, find, members, print};
use crate::config::Rest;
use crate::peer::http;
use serde_json::json;
use std::ops::ControlFlow;

pub(super) async fn run(args: &ReinitArgs) -> Result<(), Failure> {
    let (settings, mut names) = args.of.read()?;
    if args.of.cluster.scope.is_none() {
        names.push(settings.name.to_string());
    } else if names.is_empty() {
        return Err(Failure(Code::NotDone, "name the member, too".to_owned()));
    }
    for (name, address) in members(&find(&settings).await?.contents, &names, Role::Any)? {
        reinit(args, &settings.rest, &name, &address).await?;
    }
    Ok(())
}

async fn reinit(args: &ReinitArgs, rest: &Rest, name: &str, address: &str) -> Result<(), Failure> {
    let question = format!("Shall {name} give up its data, which is kept aside, and take a new copy?");
    if !args.force && !args.accept_loss && !confirmed(&question) {
        return Err(Failure(Code::NotDone, format!("{name} was not asked (--force); nothing was done")));
    }
    let ask = async |consent: bool| {
        let body = json!({"consent": consent, "from_leader": args.from_leader}).to_string();
        let asked = http::post(rest, address, "/reinitialize", &body).await;
        asked.map_err(|error| error.at(address))
    };
    let before = if args.wait { events::last(rest, address).await? } else { 0 };
    let (mut code, mut text) = ask(false).await?;
    if text.contains("\"consent\"") {
        if !args.accept_loss && !confirmed(&format!("{text}.\nDo it?")) {
            return Err(Failure(Code::NotDone, format!("{text} (--accept-loss); nothing was done")));
        }
        (code, text) = ask(true).await?;
    }
    if code != 200 {
        return Err(Failure(Code::NotDone, format!("{name}: {text}")));
    }
    print(&format!("{name}: {text}"))?;
    if args.wait { until_it_follows(rest, address, before).await } else { Ok(()) }
}

/// Tells what happens there until the member follows the primary again.
async fn until_it_follows(rest: &Rest, address: &str, before: u64) -> Result<(), Failure> {
    let mut done = false;
    events::each(rest, address, &format!("since={before}"), |line| {
        print(&events::for_people(line))?;
        done = events::parsed(line)["kind"] == "follows";
        Ok(if done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
    .await?;
    if done { Ok(()) } else { Err(Failure(Code::Unknown, format!("{address}: the agent ended meanwhile"))) }
}
