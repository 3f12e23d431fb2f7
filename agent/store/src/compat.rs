//! Former exported items, kept for existing callers. Each module re-exports its own.

pub mod candidacy {
    use crate::status::{MemberStatus, Overview};
    use primacy_core::successor::Candidacy;
    use serde::Deserialize as _;
    use serde_json::{Value, json};

    #[deprecated(note = "use `patroni::member_status`")]
    pub fn encode(snapshot: &Overview) -> Value {
        json!(snapshot.node.as_deref().and_then(|node| node.candidacy(snapshot.replay_backlog())))
    }

    #[deprecated(note = "use `MemberStatus::candidacy`")]
    pub fn decode(status: &Value) -> Option<Candidacy> {
        MemberStatus::deserialize(status).ok()?.candidacy()
    }

    #[test]
    #[allow(deprecated, reason = "these are the tested items")]
    fn a_reported_candidacy_is_read() {
        let read = |candidacy| {
            decode(&json!({"primacy": {"candidacy": candidacy}})).map(|it| (it.end.0, it.backlog))
        };
        assert_eq!(read(json!({"end": 5, "backlog": 1, "loss_accepted": true})), Some((5, 1)));
        assert_eq!(read(encode(&Overview::default())), None);
        assert_eq!(decode(&json!("not a status")), None);
    }
}
