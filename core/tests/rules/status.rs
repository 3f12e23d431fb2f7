//! The status that health checks, callbacks and metrics are derived from.

use crate::host::*;
use primacy_core::status::{Blocked, MemberRole, PostgresState, ServiceRole, SyncRole};
use primacy_core::store::Record;
use primacy_core::{Config, Lsn, Timer};

#[test]
fn a_primary_is_demoted_by_time_alone() {
    let a = Host::primary();
    let [before, after] = [a.lease_deadline() - us(1), a.lease_deadline()].map(|now| a.node.status(now));
    assert_eq!((before.member_role, before.service_role), (MemberRole::Primary, Some(ServiceRole::Primary)));
    assert_eq!((after.member_role, after.service_role), (MemberRole::Demoted, Some(ServiceRole::Down)));
    assert_eq!((before.is_primary, after.is_primary, after.postgres), (true, false, PostgresState::Running));
}

#[test]
fn callbacks_wait_for_a_heartbeat_in_flight() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    assert_eq!(a.node.status(a.lease_deadline()).service_role, None);
}

#[test]
fn lag_and_sync_role_are_unknown_once_the_lease_has_expired() {
    let mut b = Host::standby();
    let mut record = quorum_record(2, "a", &["b", "c"]);
    record.quorum.acks = 1;
    b.write_watched([Record::Quorum(record), heartbeat(2, 260)]);
    let status = b.node.status(b.now);
    assert_eq!((status.member_role, status.service_role), (MemberRole::Replica, Some(ServiceRole::Replica)));
    assert_eq!((status.leader_wal_end, status.lag_bytes), (Some(Lsn(260)), Some(60)));
    assert_eq!((status.sync_role, status.is_electable), (Some(SyncRole::Quorum), true));
    let later = b.node.status(b.now + secs(5));
    assert_eq!((later.lag_bytes, later.sync_role, later.is_leader_current), (None, None, false));
}

#[test]
fn a_stalled_election_names_the_missing_members() {
    let mut b = Host::standby_with(Config { acks: 1, ..config("b") });
    let mut record = quorum_record(2, "a", &["b", "c"]);
    record.quorum.acks = 1;
    b.write_watched([Record::Quorum(record)]);
    b.wake_for(Timer::Election);
    b.settle();
    assert_eq!(b.node.status(b.now + secs(9)).blocked, None);
    let blocked =
        Blocked::NoLeader { last_leader: "a".into(), best: None, more_needed: 1, absent: vec!["c".into()] };
    assert_eq!(b.node.status(b.now + secs(10)).blocked, Some(blocked));
}
