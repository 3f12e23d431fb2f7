//! `primacy reload`: makes members reload their configuration, and reports the outcome.

use super::args::{ReloadArgs, Role};
use super::cluster::{members, read_cluster, settings_and_names};
use super::events;
use super::failure::{Code, Failure};
use super::terminal::print_line;
use primacy_features::command::request;
use primacy_member::http::{self, Answer, Outcome};
use primacy_member::settings::Endpoint;
use primacy_member::settings::Settings;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for the outcome. A reload runs several PostgreSQL commands, each with a timeout of 10 s.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(args: &ReloadArgs) -> Result<(), Failure> {
    let (settings, names) = settings_and_names(&args.of)?;
    if names == [settings.name.as_str()] && args.role == Role::Any {
        // Only the local member is named. Its address is in the configuration file, so skip the store, which
        // may be down.
        return print_line(&format!(
            "{}: {}",
            settings.name,
            reload(&settings, &settings.rest.endpoint()).await?
        ));
    }
    let contents = read_cluster(&settings).await?.contents;
    let mut code = Code::Done;
    for (name, address) in &members(&contents, &names, args.role)? {
        match reload(&settings, address).await {
            Ok(report) => print_line(&format!("{name}: {report}"))?,
            // Continue after a failure: each member has its own configuration file, so the others may still
            // succeed.
            Err(Failure(failed, why)) => code = Failure(failed, format!("{name}: {why}")).report(),
        }
    }
    if code == Code::Done {
        Ok(())
    } else {
        Err(Failure(code, "the reload failed on at least one member".to_owned()))
    }
}

/// Requests a reload, and returns the member's report from its event stream.
async fn reload(settings: &Settings, address: &Endpoint) -> Result<String, Failure> {
    let rest = &settings.rest;
    let before = events::last_id(rest, address).await?;
    let response =
        request::post(settings, address, "/reload", primacy_api::NUMBERED, http::RESPONSE_TIMEOUT).await;
    let Answer { code, outcome, text } = response.map_err(|error| Failure::request_failed(address, error))?;
    if code == 401 {
        return Err(Failure::not_done(format!(
            "{address}: {text}: the agent runs with another REST password than this configuration has. If you have changed \
             it, run `systemctl reload primacy` on each host, or send the agent SIGHUP"
        )));
    }
    let Outcome::Reloading { request } = outcome else {
        return Err(Failure::not_done(format!("{address}: {text}")));
    };
    let mut outcome =
        Err(Failure(Code::Unknown, format!("{address}: the agent stopped before it reported the outcome")));
    let since = format!("since={before}");
    let stream = events::for_each(rest, address, &since, |line| {
        let event = events::parse(line);
        // A reload with a lower request number read the file before this request was made.
        if event["kind"] != "reload" || event["fields"]["request"].as_u64() < Some(request) {
            return Ok(ControlFlow::Continue(()));
        }
        let report = event["sentence"].as_str().unwrap_or_default().to_owned();
        outcome = if event["fields"]["done"] == true { Ok(report) } else { Err(Failure::not_done(report)) };
        Ok(ControlFlow::Break(()))
    });
    // The request was accepted, so any later failure leaves the outcome unknown.
    match timeout(OUTCOME_TIMEOUT, stream).await {
        Ok(Ok(())) => outcome,
        Ok(Err(Failure(_, why))) => Err(Failure(Code::Unknown, why)),
        Err(_) => Err(Failure(
            Code::Unknown,
            format!("{address}: timed out waiting for the outcome; see the agent's log"),
        )),
    }
}
