//! `primacy reconnect-poolers`: makes the poolers replace their server connections.

use super::args::ReconnectArgs;
use super::cluster::{endpoint, read_cluster, settings};
use super::failure::Failure;
use super::provision::Format;
use super::terminal::print_line;
use primacy_features::command::request;
use primacy_features::pooler::protocol::Reconnection;
use serde_json::json;
use std::time::Duration;

/// The leader waits up to 10 s for the poolers.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(args: &ReconnectArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let contents = read_cluster(&settings).await?.contents;
    let leader = contents.leader_name();
    let leader =
        leader.ok_or_else(|| Failure::not_done("the cluster has no leader; see `primacy doctor`"))?;
    let address = endpoint(&contents, leader)?;
    let answer = request::post(&settings, &address, "/reconnect", "{}", TIMEOUT).await;
    let answer = answer.map_err(|error| Failure::request_failed(&address, error))?;
    if answer.code == 501 {
        return Err(Failure::not_done(format!("the agent of {leader} lacks this command; upgrade it")));
    }
    let result: Reconnection = serde_json::from_str(&answer.text)
        .map_err(|_| Failure::not_done(format!("{leader}: {}", answer.text)))?;
    if args.output == Format::Json {
        print_line(&format!("{:#}", json!(result)))?;
    } else if result == Reconnection::default() {
        print_line("No proxy reports a running pooler.")?;
    } else {
        result.reconnected.iter().try_for_each(|name| print_line(&format!("{name}: reconnected")))?;
    }
    if result.unconfirmed.is_empty() {
        return Ok(());
    }
    Err(Failure::not_done(format!(
        "no confirmation from {}; `primacy doctor` shows why. A proxy of 0.4.0 needs a restart",
        result.unconfirmed.join(", ")
    )))
}
