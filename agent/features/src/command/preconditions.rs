//! Checks the members' own answers before a forced failover or a re-clone. The core decides from the store alone, which does
//! not show a primary that is cut off from it, or a leader that has stopped in maintenance mode.

use primacy_core::Position;
use primacy_member::settings::STORE;
use primacy_store::peer::contact::{Contact, Contacts, Port};

/// A requested failover that accepts data loss.
pub struct ForcedFailover<'a> {
    /// The member to promote.
    pub candidate: &'a str,
    /// The holder of the last lease.
    pub last_leader: Option<&'a str>,
    /// The members whose additional WAL the operator gives up.
    pub excluded: &'a [String],
}

impl ForcedFailover<'_> {
    /// Refuses the failover if it would create a second primary, or discard WAL that a running standby has. `end` is the end
    /// of the candidate's WAL.
    ///
    /// # Errors
    /// The reason and the remedy.
    pub fn check(&self, members: &Contacts, end: Option<Position>) -> Result<(), String> {
        let others = || members.0.iter().filter(|member| member.name != self.candidate);
        if let Some(name) = others().find(|member| self.may_be_writable(member)).map(|member| &member.name) {
            return Err(format!(
                "failover refused: PostgreSQL on {name} is running and may accept writes. If {name} has only lost contact \
                 with {STORE}, restore that, which loses no data. To force the failover, stop the leader's agent and \
                 PostgreSQL, then retry"
            ));
        }
        let own = members.get(self.candidate);
        let Some(end) = end.max(own.and_then(Contact::position)) else { return Ok(()) };
        let system = own.and_then(Contact::system);
        let ahead = others()
            .filter(|member| !self.excluded.contains(&member.name) && !self.is_failed_leader(member))
            .filter(|member| system.is_none() || member.system() == system)
            .filter_map(|member| Some((member.position().filter(|theirs| *theirs > end)?, &member.name)));
        let Some((theirs, name)) = ahead.max() else { return Ok(()) };
        Err(format!(
            "failover refused: the WAL of {} ends at {end}, but {name} has WAL up to {theirs}. Promote {name} with \
             --candidate {name}. If it cannot be promoted, give up its additional WAL with --exclude {name}",
            self.candidate
        ))
    }

    /// A leader whose PostgreSQL hangs releases its lease to the candidate, unless it is cut off from the store.
    fn may_be_writable(&self, member: &Contact) -> bool {
        match member.report() {
            None => self.last_leader == Some(&member.name) && member.postgres == Port::Open,
            Some(status) if status.state == "running" => status.written().is_some(),
            Some(status) => member.is_primary() && status.failsafe_mode_is_active,
        }
    }

    /// The WAL that only the failed leader has is the loss that the operator accepts.
    fn is_failed_leader(&self, member: &Contact) -> bool {
        self.last_leader == Some(&member.name) && member.state() != Some("running")
    }

    /// What the answers of the other members mean for the loss, one sentence each.
    pub fn risks(&self, members: &Contacts) -> Vec<String> {
        let mut risks = Vec::new();
        let end = members.get(self.candidate).and_then(Contact::position);
        for member in members.0.iter().filter(|member| member.name != self.candidate) {
            let name = &member.name;
            match member.position() {
                Some(theirs) if Some(theirs) > end => {
                    risks.push(format!("{name} has more WAL, up to {theirs}; promoting it would lose less"));
                }
                Some(_) => {}
                None => risks.push(format!("{name} may have more WAL; its agent can tell once it runs")),
            }
            if self.last_leader == Some(name) && member.postgres != Port::Closed && member.report().is_none()
            {
                risks.push(format!(
                    "If {name} is only cut off, there will be two primaries: it can keep accepting writes for as long as it \
                     cannot reach {STORE}, without a time limit, and all those writes will be lost"
                ));
            }
        }
        risks
    }
}

/// What a leader's answer says about the re-clone of a standby.
#[derive(Debug, PartialEq, Eq)]
pub enum CloneSource {
    /// The leader is running and has all WAL of the standby.
    Complete,
    /// The leader is running, and its WAL is known to reach only this position.
    Behind(Position),
    /// The leader's PostgreSQL does not answer, so the standby may have the last copy of the data.
    Unavailable,
}

/// Judges the `leader` for a standby whose WAL ends at `end`. `published` is the position in the leader's last heartbeat.
pub fn clone_source(leader: &Contact, published: Position, end: Position) -> CloneSource {
    if leader.postgres != Port::Open || leader.state().is_some_and(|it| it != "running") {
        return CloneSource::Unavailable;
    }
    let theirs = leader.position().unwrap_or(published);
    // The core compares different timelines by their history.
    if theirs.epoch == end.epoch && theirs < end {
        CloneSource::Behind(theirs)
    } else {
        CloneSource::Complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Lsn};
    use serde_json::{Value, json};

    fn at(lsn: u64) -> Position {
        Position { epoch: Epoch(2), lsn: Lsn(lsn) }
    }

    fn member(name: &str, postgres: Port, status: Value) -> Contact {
        Contact { name: name.to_owned(), agent: postgres.clone(), postgres, status }
    }

    fn standby(name: &str, lsn: u64) -> Contact {
        let xlog = json!({"received_location": lsn});
        member(name, Port::Open, json!({"role": "replica", "state": "running", "timeline": 2, "xlog": xlog}))
    }

    fn leader(state: &str, failsafe: bool) -> Contact {
        let status = json!({"role": "primary", "state": state, "timeline": 2, "xlog": {"location": 500},
            "failsafe_mode_is_active": failsafe});
        member("a", Port::Open, status)
    }

    fn unreached() -> Contact {
        member("a", Port::Unknown("timed out".to_owned()), Value::Null)
    }

    fn to_b(excluded: &[String]) -> ForcedFailover<'_> {
        ForcedFailover { candidate: "b", last_leader: Some("a"), excluded }
    }

    #[test]
    fn a_failover_is_refused_while_the_old_primary_answers() {
        let check =
            |old: Contact| to_b(&["a".to_owned()]).check(&Contacts(vec![old, standby("b", 100)]), None);
        for old in [leader("running", false), leader("unknown", true), member("a", Port::Open, Value::Null)] {
            assert!(check(old).expect_err("a refusal").contains("PostgreSQL on a is running"));
        }
        for old in [leader("unknown", false), member("a", Port::Closed, Value::Null), unreached()] {
            assert_eq!(check(old), Ok(()));
        }
    }

    #[test]
    fn more_wal_on_a_reachable_standby_must_be_given_up_by_name() {
        let members = |lsn| Contacts(vec![unreached(), standby("b", 100), standby("c", lsn)]);
        assert_eq!(to_b(&[]).check(&members(100), None), Ok(()));
        assert!(to_b(&[]).check(&members(101), None).expect_err("a refusal").ends_with("--exclude c"));
        assert_eq!(to_b(&[]).check(&members(101), Some(at(101))), Ok(()));
        assert_eq!(to_b(&["c".to_owned()]).check(&members(101), None), Ok(()));
    }

    #[test]
    fn only_a_primary_that_was_not_reached_can_overlap() {
        let warns = |old| to_b(&[]).risks(&Contacts(vec![old])).concat().contains("without a time limit");
        assert!(warns(unreached()));
        assert!(!warns(member("a", Port::Closed, Value::Null)));
    }

    #[test]
    fn a_clone_needs_a_running_leader_with_all_wal() {
        assert_eq!(clone_source(&leader("running", false), at(0), at(500)), CloneSource::Complete);
        assert_eq!(clone_source(&leader("running", false), at(900), at(501)), CloneSource::Behind(at(500)));
        assert_eq!(clone_source(&member("a", Port::Open, Value::Null), at(9), at(9)), CloneSource::Complete);
        for source in [leader("unknown", false), member("a", Port::Closed, Value::Null), unreached()] {
            assert_eq!(clone_source(&source, at(500), at(100)), CloneSource::Unavailable);
        }
    }
}
