//! The check for a live successor before a hung primary is given up, and the effect of a replay backlog on
//! elections.

use crate::health::{AGE, expire_health_timeout, heartbeat_until, primary};
use crate::host::*;
use crate::sync_replication::{restarted_leader, sync_config, sync_primary, sync_quorum, sync_standbys};
use primacy_core::inquiry::{Answer, Question};
use primacy_core::store::{Member, Record, WatchEvent};
use primacy_core::successor::{ANSWER_LIFETIME, BACKLOG_MARGIN, Candidacy};
use primacy_core::{Command, Config, DataDirId, Input, Lsn, Span};

/// Lets the health timeout expire while no other member answers.
fn hung(mut a: Host) -> Host {
    a.peers.clear();
    expire_health_timeout(a)
}

fn role_after(a: &mut Host, answers: &[(&str, u64)]) -> &'static str {
    for (member, candidacy) in peers(answers) {
        a.answer_as_if_asked(
            "Successor",
            Question::Candidacy(member),
            a.now,
            Answer::Candidacy(Some(candidacy)),
        );
    }
    a.role()
}

#[test]
fn a_hung_primary_is_kept_until_a_listed_standby_answers() {
    let mut a = hung(primary(&["b"]));
    let later = a.now + secs(35);
    heartbeat_until(&mut a, later);
    assert_eq!(role_after(&mut a, &[("c", 200)]), "primary", "c is not listed");
    assert_eq!(role_after(&mut a, &[("b", 200)]), "leaving");
}

#[test]
fn an_answer_from_before_the_timeout_or_a_late_one_does_not_count() {
    let mut a = hung(primary(&["b"]));
    let expired = a.now;
    let deliver = |a: &mut Host, asked| {
        let answer = Answer::Candidacy(Some(Candidacy::new(Lsn(200))));
        a.answer_as_if_asked("Successor", Question::Candidacy("b".into()), asked, answer);
        a.role()
    };
    assert_eq!(deliver(&mut a, expired - us(1)), "primary");
    heartbeat_until(&mut a, expired + ANSWER_LIFETIME);
    assert_eq!(deliver(&mut a, expired), "primary");
    assert_eq!(deliver(&mut a, expired + us(1)), "leaving");
}

#[test]
fn a_successor_is_within_the_lag_bound_unless_loss_is_accepted() {
    let ahead = || {
        let mut a = primary(&["b"]);
        a.observe(writable(at(2, 200 + 1_048_576), &[("b", 199)]));
        let mut a = hung(a);
        assert_eq!(role_after(&mut a, &[("b", 199)]), "primary");
        a
    };
    assert_eq!(role_after(&mut ahead(), &[("b", 200)]), "leaving");
    let mut a = ahead();
    let candidacy = Candidacy { loss_accepted: true, ..Candidacy::new(Lsn(199)) };
    a.answer_as_if_asked(
        "Successor",
        Question::Candidacy("b".into()),
        a.now,
        Answer::Candidacy(Some(candidacy)),
    );
    assert_eq!(a.role(), "leaving");
}

#[test]
fn an_excluded_or_recloned_standby_is_no_successor() {
    for record in [member("b", 0), Member { copy: DataDirId(5), ..member("b", 1) }] {
        let mut a = hung(primary(&["b"]));
        a.write_watched([Record::Member(record)]);
        assert_eq!(role_after(&mut a, &[("b", 200)]), "primary");
    }
}

#[test]
fn in_synchronous_mode_the_whole_election_quorum_must_answer() {
    let both = [("b", 200), ("c", 200)];
    let config = Config { health_age: AGE, ..sync_config() };
    let mut a = restarted_leader(
        config,
        sync_quorum(1, &["b", "c"]),
        sync_primary(200, &both, sync_standbys(1, &["b", "c"])),
    );
    a.settle();
    let mut a = hung(a);
    assert_eq!(role_after(&mut a, &both[..1]), "primary");
    assert_eq!(role_after(&mut a, &[("b", 100), ("c", 200)]), "leaving");
}

#[test]
fn only_a_running_standby_with_access_to_the_store_is_a_candidate() {
    assert_eq!(Host::standby().node.candidacy(0), Some(Candidacy::new(Lsn(200))));
    let changes: [fn(&mut Host) -> Vec<_>; 3] = [
        |b| b.observe(stopped(at(2, 200))),
        |b| b.input(Input::Watch(WatchEvent::Interrupted)),
        |b| b.command(Command::Shutdown),
    ];
    for change in changes {
        let mut b = Host::standby();
        change(&mut b);
        assert_eq!(b.node.candidacy(0), None);
    }
}

#[test]
fn a_large_replay_backlog_yields_only_to_an_equal_position() {
    let delay = |backlog: u64, rival_end: u64| {
        let mut b = Host::standby();
        b.step(primacy_core::Input::ReplayBacklog(backlog));
        b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, rival_end)))]);
        b.wake_at(b.node.unchanged_since() + secs(5));
        let started = b.now;
        b.settle();
        while b.role() == "candidate" {
            b.wake_at(b.node.deadline(b.now).expect("a timer").0);
            b.settle();
        }
        assert_eq!(b.role(), "primary", "the rival never claims");
        b.now.since(started)
    };
    assert_eq!(delay(BACKLOG_MARGIN, 200), Span::ZERO);
    assert_eq!(delay(BACKLOG_MARGIN + 1, 199), Span::ZERO);
    assert_eq!(delay(BACKLOG_MARGIN + 1, 200), secs(2), "c's turn is after 1 s");
}
