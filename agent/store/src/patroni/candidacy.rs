//! The `primacy.candidacy` field of the status document, from which a leader learns whether a member could replace it.

use crate::status::Overview;
use primacy_core::Lsn;
use primacy_core::successor::Candidacy;
use serde_json::{Value, json};

/// The value of `primacy.candidacy` in this member's status document; null if it cannot take part in an election.
pub fn encode(snapshot: &Overview) -> Value {
    let own = snapshot.node.as_deref().and_then(|node| node.candidacy(snapshot.replay_backlog()));
    own.map_or(
        Value::Null,
        |own| json!({"end": own.end, "backlog": own.backlog, "loss_accepted": own.loss_accepted}),
    )
}

/// Reads a status document. Agents that do not report `primacy.candidacy` are judged by Patroni's fields.
pub fn decode(status: &Value) -> Option<Candidacy> {
    if let Some(reported) = status["primacy"].get("candidacy") {
        let mut peer = Candidacy::new(Lsn(reported["end"].as_u64()?));
        peer.backlog = reported["backlog"].as_u64()?;
        peer.loss_accepted = reported["loss_accepted"] == true;
        return Some(peer);
    }
    let mut peer = Candidacy::new(Lsn(status["xlog"]["received_location"].as_u64()?));
    peer.backlog = peer.end.0.saturating_sub(status["xlog"]["replayed_location"].as_u64()?);
    (status["role"] == "replica" && status["state"] == "running").then_some(peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_candidacy_overrides_the_fields_of_older_agents() {
        let read = |state: &str, primacy: Value| {
            let xlog = json!({"received_location": 900, "replayed_location": 700});
            let status = json!({"role": "replica", "state": state, "xlog": xlog, "primacy": primacy});
            decode(&status).map(|peer| (peer.end.0, peer.backlog, peer.loss_accepted))
        };
        assert_eq!(read("running", json!({"version": "0.1.0"})), Some((900, 200, false)));
        assert_eq!(read("starting", json!({"version": "0.1.0"})), None);
        assert_eq!(read("running", json!({"candidacy": null})), None);
        let reported = json!({"candidacy": {"end": 5, "backlog": 1, "loss_accepted": true}});
        assert_eq!(read("starting", reported), Some((5, 1, true)));
        assert_eq!(decode(&json!("not a status")), None);
    }
}
