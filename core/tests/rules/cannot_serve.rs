//! A primary whose storage fails, or that alone is cut off from the store.

use crate::failsafe::failsafe_leader;
use crate::health::{AGE, heartbeat_until, primary};
use crate::host::*;
use primacy_core::inquiry::{Answer, Question, Release};
use primacy_core::instance::Op;
use primacy_core::store::Record;
use primacy_core::{Command, Config, Input, Span};

#[test]
fn primary_with_failing_storage_shuts_down_although_it_answers_the_agent() {
    let mut a = primary(&["b"]);
    let until = a.now + AGE;
    a.step(Input::StorageFails(true));
    heartbeat_until(&mut a, until - secs(1));
    a.observe(writable(at(2, 200), &[("b", 200)]));
    heartbeat_until(&mut a, until);
    a.wake_at(until);
    assert_eq!((a.role(), a.op()), ("leaving", Some(&Op::Stop)));
}

/// A leader that cannot reach the store, and a standby that answers for both of its standbys.
struct Cut {
    a: Host,
    b: Host,
    accepts_writes: bool,
    finishes_checkpoint: bool,
    release: Option<Release>,
}

impl Cut {
    fn new() -> Cut {
        let a = failsafe_leader(0).answering_by_hand();
        let config = Config { failsafe: true, ..config("b") };
        let mut saved = persistent_state("b", &[]);
        (saved.lineage, saved.highest) = (a.durable.lineage.clone(), a.durable.highest);
        let mut b = Host::started(config, saved, a.store.clone(), in_recovery(at(2, 200)));
        b.settle();
        Cut { a, b, accepts_writes: true, finishes_checkpoint: true, release: None }
    }

    /// Lets time pass. The leader's shutdown does not finish.
    fn run(&mut self, duration: Span) {
        let Cut { a, b, .. } = self;
        for _ in 0..duration.0 / ms(100).0 {
            a.pass_retry_delay();
            b.pass_retry_delay();
            std::mem::take(&mut a.requests).iter().for_each(|request| drop(a.time_out(request)));
            for request in std::mem::take(&mut b.requests) {
                let is_served = self.accepts_writes || request.request == primacy_core::store::Request::Read;
                drop(if is_served { b.respond(&request) } else { b.time_out(&request) });
            }
            if self.finishes_checkpoint && a.op() == Some(&Op::Checkpoint) {
                let checkpoint = a.take_operation();
                a.complete(&checkpoint);
            }
            for inquiry in a.node.inquiries().cloned().collect::<Vec<_>>() {
                let mut answer = Answer::Granted;
                match inquiry.question {
                    Question::Grant { epoch, nonce, ttl, end, .. } => {
                        drop(b.command(Command::FailsafeRequest { epoch, nonce, ttl, end }))
                    }
                    Question::Release(_, release) => self.release = Some(release),
                    _ => answer = b.node.store_access(b.now).map_or(Answer::Unknown, Answer::StoreAccess),
                }
                a.step(Input::Answer(inquiry.id, answer));
            }
        }
    }

    fn finish_shutdown(&mut self) -> Release {
        let stop = self.a.take_operation();
        self.a.complete(&stop);
        self.run(ms(100));
        self.release.take().expect("a release")
    }
}

#[test]
fn standby_releases_the_lease_after_a_long_cut_and_a_slow_shutdown() {
    let mut cut = Cut::new();
    cut.run(secs(28));
    assert_eq!(cut.a.role(), "primary");
    cut.run(secs(30));
    assert_eq!((cut.a.op(), &cut.release), (Some(&Op::Stop), &None));
    let release = cut.finish_shutdown();
    assert!(cut.a.node.lease().is_none() && release.released.end.is_some());
    cut.b.step(Input::Release(release.clone()));
    assert!(
        matches!(&cut.b.requests[0].put()[..], [Record::Lease(it)] if it.released == Some(release.released))
    );
}

#[test]
fn late_release_does_not_apply_to_a_resumed_lease() {
    let mut cut = Cut::new();
    cut.run(secs(35));
    let release = cut.finish_shutdown();
    let resumed = primacy_core::store::LeaseRecord::clone(cut.b.store.lease.as_ref().expect("a lease"));
    cut.b.write_watched([Record::Lease(resumed)]);
    cut.b.step(Input::Release(release));
    assert!(cut.b.requests.is_empty());
}

#[test]
fn primary_stays_if_a_heartbeat_that_is_older_than_the_grants_commits() {
    let mut cut = Cut { finishes_checkpoint: false, ..Cut::new() };
    cut.run(secs(35));
    let a = &mut cut.a;
    let checkpoint = a.take_operation();
    assert_eq!(checkpoint.operation.op, Op::Checkpoint);
    a.pass_retry_delay();
    let heartbeat = a.take_heartbeat();
    let asked = a.now + ms(10);
    a.now = asked;
    a.deliver_grant("b", asked);
    a.deliver_grant("c", asked);
    a.respond(&heartbeat);
    a.complete(&checkpoint);
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn time_counts_only_while_the_store_accepts_writes() {
    let mut cut = Cut { accepts_writes: false, ..Cut::new() };
    cut.run(secs(60));
    cut.accepts_writes = true;
    cut.run(secs(20));
    assert_eq!(cut.a.role(), "primary");
    cut.run(secs(10));
    assert_eq!(cut.a.role(), "leaving");
}

#[test]
fn maintenance_mode_that_only_the_standbys_know_permits_only_a_requested_switchover() {
    let mut cut = Cut::new();
    cut.b.command(Command::Pause(true));
    cut.run(secs(60));
    assert_eq!(cut.a.role(), "primary");
    cut.b.switchover(Some("b"));
    cut.run(secs(3));
    assert_eq!(cut.a.role(), "leaving");
}

#[test]
fn stalled_standby_is_no_target_and_the_request_for_it_is_withdrawn() {
    let mut cut = Cut::new();
    cut.a.observe(writable(at(2, 201), &[("b", 200), ("c", 200)]));
    cut.b.switchover(Some("b"));
    cut.run(secs(60));
    assert_eq!(cut.a.role(), "primary");
    assert!(cut.b.store.switchover.is_some_and(|request| request.refused.is_some()));
}
