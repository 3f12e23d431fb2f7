//! `primacy reload`: members read their configuration again.

use super::dsn::Role;
use super::{Code, Failure, ReloadArgs, events, find, members, print};
use crate::config::Rest;
use crate::peer::http;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::timeout;

/// Longer than a member takes: it gives PostgreSQL ten seconds for each question.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) async fn run(args: &ReloadArgs) -> Result<(), Failure> {
    let (settings, names) = args.of.read()?;
    if names == [settings.name.as_str()] && args.role == Role::Any {
        // That needs no store.
        return print(&format!(
            "{}: {}",
            settings.name,
            reload(&settings.rest, &settings.rest.address()).await?
        ));
    }
    let contents = find(&settings).await?.contents;
    let mut code = Code::Done;
    for (name, address) in &members(&contents, &names, args.role)? {
        match reload(&settings.rest, address).await {
            Ok(said) => print(&format!("{name}: {said}"))?,
            // Each has a file of its own.
            Err(Failure(failed, why)) => code = Failure(failed, format!("{name}: {why}")).report(),
        }
    }
    if code == Code::Done { Ok(()) } else { Err(Failure(code, "not all members have done it".to_owned())) }
}

/// Says what came of it.
async fn reload(rest: &Rest, address: &str) -> Result<String, Failure> {
    let before = events::last(rest, address).await?;
    let asked = http::post(rest, address, "/reload", crate::api::NUMBERED).await;
    let (code, text) = asked.map_err(|error| error.at(address))?;
    if code != 202 {
        return Err(Failure(Code::NotDone, format!("{address}: {text}")));
    }
    let request: u64 = text.split_whitespace().find_map(|word| word.parse().ok()).unwrap_or_default();
    let mut outcome = Err(Failure(Code::Unknown, format!("{address}: the agent ended meanwhile")));
    let since = format!("since={before}");
    let told = events::each(rest, address, &since, |line| {
        let event = events::parsed(line);
        // One that had read the file already when this was asked for is another's.
        if event["kind"] != "reload" || event["fields"]["request"].as_u64() < Some(request) {
            return Ok(ControlFlow::Continue(()));
        }
        let said = event["sentence"].as_str().unwrap_or_default().to_owned();
        outcome = if event["fields"]["done"] == true { Ok(said) } else { Err(Failure(Code::NotDone, said)) };
        Ok(ControlFlow::Break(()))
    });
    // It was asked for: whatever comes in between, it may be done.
    match timeout(PATIENCE, told).await {
        Ok(Ok(())) => outcome,
        Ok(Err(Failure(_, why))) => Err(Failure(Code::Unknown, why)),
        Err(_) => Err(Failure(Code::Unknown, format!("{address}: hasn't said what came of it"))),
    }
}
