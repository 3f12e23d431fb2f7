//! The check of the fuzz target `guard_message`.

use crate::protocol::{AgentMessage, GuardMessage};
use crate::wire::Request;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Parses the input as a line from the agent and as one from the guard. A known message survives encoding.
pub fn message(bytes: &[u8]) {
    let request = serde_json::from_slice::<AgentMessage>(bytes).ok();
    request.iter().filter(|message| !matches!(message.request, Request::Unknown(_))).for_each(round_trip);
    serde_json::from_slice::<GuardMessage>(bytes).iter().for_each(round_trip);
}

fn round_trip<T: Serialize + DeserializeOwned + std::fmt::Debug>(message: &T) {
    let line = serde_json::to_string(message).expect("every message has a JSON form");
    let again: T = serde_json::from_str(&line).expect("an encoded message is valid");
    assert!(!line.contains('\n'));
    assert_eq!(format!("{again:?}"), format!("{message:?}"));
}

#[test]
fn check_holds_for_the_seeds() {
    let seeds =
        [include_str!("../tests/fixtures/v1-agent.jsonl"), include_str!("../tests/fixtures/v1-guard.jsonl")];
    seeds.iter().flat_map(|text| text.lines()).for_each(|line| message(line.as_bytes()));
}
