//! The text of events and errors, the formatting and arithmetic of basic types, and configuration bounds.

use crate::host::*;
use primacy_core::event::{Eligibility, NeedsOperator};
use primacy_core::instance::{Failure, Foreign, Op};
use primacy_core::store::Refusal;
use primacy_core::{Config, Epoch, Event, Lsn, Name, Position, Span, SystemId, Time};
use std::hash::{DefaultHasher, Hash, Hasher};

fn lines<T: ToString>(values: impl IntoIterator<Item = T>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

#[test]
fn positions_use_postgresql_notation() {
    assert_eq!(Lsn(0x1_0000_0abc).to_string(), "1/ABC");
    assert_eq!(Lsn(0xffff_ffff).to_string(), "0/FFFFFFFF");
    assert_eq!(at(3, 0x2_0000_0001).to_string(), "2/1 on timeline 3");
    assert_eq!(format!("{:?} {:?} {:?}", Lsn(255), at(1, 16), Name::from("a")), "0/FF t1 0/10 a");
    assert_eq!((Name::from("a").as_str(), Name::from("a").to_string()), ("a", "a".into()));
}

#[test]
fn span_is_formatted_in_fitting_unit() {
    let texts = lines([Span::ZERO, us(9_999), us(10_000), us(999_999), us(1_000_000), us(12_345_678)]);
    assert_eq!(texts, ["0 us", "9999 us", "10 ms", "999 ms", "1.0 s", "12.3 s"]);
    assert_eq!(format!("{:?} {:?}", ms(1), Time(5)), "1000us @5");
}

#[test]
fn time_arithmetic_saturates() {
    assert_eq!((secs(2), ms(3), ms(2).times(3)), (us(2_000_000), us(3_000), us(6_000)));
    assert_eq!((ms(3) + ms(2), ms(3) - ms(2), ms(2) - ms(3)), (ms(5), ms(1), Span::ZERO));
    assert_eq!((Time(3) + us(2), Time(3) - us(2), Time(2) - us(3)), (Time(5), Time(1), Time(0)));
    assert_eq!((Time(3).since(Time(1)), Time(1).since(Time(3))), (us(2), Span::ZERO));
    assert_eq!(Time(u64::MAX) + us(1), Time(u64::MAX));
    assert_eq!(Epoch(1).next(), Epoch(2));
}

#[test]
fn positions_order_by_timeline_first() {
    assert!(at(2, 1) > at(1, 999));
    assert!(at(2, 2) > at(2, 1));
    assert_eq!(Position::default(), at(0, 0));
}

#[test]
fn invalid_setting_error_names_key_and_rule() {
    let refused = Config { retry_after: Span::ZERO, ..config("a") }.validate();
    assert_eq!(refused.expect_err("zero").to_string(), "retry_after: must not be zero");
}

#[test]
fn settings_at_their_bounds_are_valid() {
    let good = |config: Config| assert_eq!(config.validate(), Ok(()));
    good(Config { demote_lead: ms(500), ..Config::new("a".into(), secs(3)) });
    good(Config { stop_budget: us(2_489_999), heartbeat_interval: us(1), demote_lead: us(1), ..config("a") });
    good(Config { heartbeat_interval: us(1_666_666), ..config("a") });
    good(Config { store_timeout: ms(1_120), ..config("a") });
    good(Config { retry_after: us(1), heartbeat_interval: us(1), ..config("a") });
}

#[test]
fn config_hash_depends_only_on_name() {
    let hash = |config: Config| {
        let mut hasher = DefaultHasher::new();
        config.hash(&mut hasher);
        hasher.finish()
    };
    assert_ne!(hash(config("a")), hash(config("b")));
    assert_eq!(hash(config("a")), hash(Config { priority: 9, ..config("a") }));
}

#[test]
fn candidacy_message_states_eligibility() {
    let candidacy = |right| Event::ClaimsLease { epoch: Epoch(3), right, position: at(2, 255) };
    assert_eq!(
        lines([Eligibility::Leader, Eligibility::Listed, Eligibility::HandedOver].map(candidacy)),
        [
            "requesting the leader lease for timeline 3 as the previous leader; local WAL ends at 0/FF on \
             timeline 2",
            "requesting the leader lease for timeline 3 as the best asynchronous standby; local WAL ends \
             at 0/FF on timeline 2",
            "requesting the leader lease for timeline 3 as a standby with all WAL of the stopped primary; \
             local WAL ends at 0/FF on timeline 2",
        ]
    );
}

#[test]
fn needs_operator_messages_give_cause_and_remedy() {
    let reasons = [
        NeedsOperator::StoreWentBack { seen: Epoch(3), found: Epoch(1) },
        NeedsOperator::OtherSystem { ours: SystemId(1), clusters: SystemId(2) },
        NeedsOperator::ForeignData(Foreign::NotPostgres),
        NeedsOperator::ForeignData(Foreign::Damaged),
        NeedsOperator::ForeignData(Foreign::OtherVersion),
        NeedsOperator::ForeignData(Foreign::RunsElsewhere),
        NeedsOperator::UnknownData,
        NeedsOperator::ForeignCluster,
        NeedsOperator::PromotedByHand,
    ];
    assert_eq!(
        lines(reasons),
        [
            "etcd was wiped or restored from an old backup: its latest timeline is 1, but timeline 3 has \
             existed; if scope, namespace and etcd3 are correct, stop all agents, run `primacy \
             rebuild-store` on the member with the most WAL, and start the agents",
            "the data directory has system identifier 1, but the cluster has 2; correct scope or \
             postgresql.data_dir, or move the directory away to re-clone; then restart the agent",
            "the data directory is not empty and is not a PostgreSQL data directory; move its contents \
             away or correct postgresql.data_dir; then restart the agent",
            "pg_control is missing or damaged, and this data directory may hold the only copy of some \
             commits; restore the file, or move the directory away to re-clone; then restart the agent",
            "the data directory belongs to another major version of PostgreSQL; correct \
             postgresql.bin_dir or upgrade the data; then restart the agent",
            "a PostgreSQL server that this agent did not start is using the data directory; stop that \
             server, then restart the agent",
            "the data directory was not created by Primacy, and etcd has no cluster in this scope; to \
             import the data, stop the agent and run `primacy adopt`; otherwise correct scope, etcd3 or \
             postgresql.data_dir, or move the directory away; then restart the agent",
            "another cluster manager, such as Patroni, has initialized this scope in etcd; to take over \
             its cluster, stop all members and run `primacy adopt`; otherwise change scope or namespace \
             and restart the agent",
            "this server was promoted outside Primacy, or started manually on an older copy of its data \
             directory. It stays stopped, because it may hold commits that \
             no other member has; it rejoins once another member is primary, or see the runbook to keep \
             its data",
        ]
    );
    let reinit = Event::Reinitializes { source: "a".into(), position: at(2, 16) };
    assert_eq!(
        reinit.to_string(),
        "reinit requested; quarantining the data directory (WAL ends at 0/10 on timeline 2) and re-cloning \
         from a"
    );
    let blocked = Event::Halted { why: NeedsOperator::ForeignCluster };
    assert_eq!(blocked.to_string(), format!("needs an operator: {}", NeedsOperator::ForeignCluster));
}

#[test]
fn failure_messages_give_operation_and_reason() {
    let failed = |op, why| Event::Failed { op, why }.to_string();
    assert_eq!(
        failed(Op::Clone("a".into()), Failure::TooLate),
        "could not clone the data directory from a: the lease was not renewed in time to start it"
    );
    assert_eq!(
        failed(Op::Promote, Failure::WrongTimeline),
        "could not promote PostgreSQL: PostgreSQL switched to an unexpected timeline"
    );
    assert_eq!(failed(Op::Stop, Failure::TimedOut), "could not stop PostgreSQL: timed out");
    assert_eq!(
        failed(Op::Initdb, Failure::Other("no space".into())),
        "could not initialize the data directory: no space"
    );
    let refused = Event::SwitchoverRefused { why: Refusal::NotStreaming };
    assert_eq!(
        refused.to_string(),
        "switchover refused: the candidate is not streaming from the primary, or is a delayed standby"
    );
}

#[test]
fn rejoin_messages_give_positions() {
    let (epoch, to, source): (_, Name, Name) = (Epoch(3), "a".into(), "a".into());
    let (position, left) = (at(2, 0x300), at(1, 0x200));
    let texts = lines([
        Event::CannotRewind { epoch, position, left: Some(left) },
        Event::CannotRewind { epoch, position, left: None },
        Event::Rewinds { to, left, position },
        Event::WalMissing { source: source.clone(), position },
        Event::Reinitializes { source, position },
        Event::Rewound { epoch },
    ]);
    let expected = [
        "local WAL ends at 0/300 on timeline 2 but diverged from timeline 3 at 0/200 on timeline 1, and \
         pg_rewind cannot be used; quarantining the data directory and re-cloning",
        "local WAL, which ends at 0/300 on timeline 2, is not part of the history of timeline 3; \
         quarantining the data directory and re-cloning",
        "local WAL ends at 0/300 on timeline 2 but diverged from primary a at 0/200 on timeline 1; \
         running pg_rewind",
        "the WAL after 0/300 on timeline 2 is no longer available on a or in the archive; quarantining \
         the data directory and re-cloning",
        "reinit requested; quarantining the data directory (WAL ends at 0/300 on timeline 2) and \
         re-cloning from a",
        "pg_rewind finished; this node can follow timeline 3",
    ];
    assert_eq!(texts, expected);
}

#[test]
fn lease_messages_give_durations() {
    let texts = [
        Event::LeaseExpired { holder: "a".into(), after: secs(5) },
        Event::Elected { epoch: Epoch(2), fence_in: ms(4_490) },
        Event::HeartbeatMissed { authority_left: ms(900) },
        Event::LeaseEnds { fence_in: secs(1) },
    ];
    assert_eq!(
        lines(texts),
        [
            "the lease of leader a expired (no heartbeat for 5.0 s); starting a failover election",
            "acquired the leader lease; promoting to timeline 2",
            "etcd did not confirm the heartbeat; retrying, the leader lease expires in 900 ms",
            "could not renew the leader lease in etcd; stopping the primary before it is fenced in 1.0 s",
        ]
    );
}
