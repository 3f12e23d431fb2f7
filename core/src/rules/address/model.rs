//! Invariant I43: a leader hands over if a change of its address has made it unreachable, and for no other reason.
//!
//! The faults are an address that disappears briefly or for good, NAT that follows it or not, standbys that notice late, and a
//! later partition from the standbys.

use crate::models::*;
use crate::rules::address::{LocalAddress, Reachability, Standbys, Verdict};
use crate::{Span, Time};

const PARTITION_AT: u64 = 150;

/// The address disappears in second 0.
fn check(rng: &mut Rng) -> Result<(), String> {
    let [has_nat, nat_follows, is_brief, is_alone] = [500, 500, 300, 200].map(|odds| rng.permille(odds));
    let mut missing_until = if is_brief { rng.between(0, 4) } else { u64::MAX };
    let is_cut_off = !(is_brief || has_nat && nat_follows);
    let noticed = rng.between(1, 60);
    let mut policy = Reachability::default();
    let handover = (0..PARTITION_AT + 20).find(|&second| {
        let missing = if has_nat { LocalAddress::Changed } else { LocalAddress::Lost };
        let address = if second < missing_until { missing } else { LocalAddress::Present };
        let standbys = if is_alone {
            Standbys::Absent
        } else if second >= PARTITION_AT || second >= noticed && (is_cut_off || second < noticed + 2) {
            Standbys::Disconnected
        } else {
            Standbys::Streaming
        };
        let verdict = policy.observe(Time(0) + Span::secs(second), address, standbys);
        if verdict == Verdict::AcceptChange {
            missing_until = 0;
        }
        verdict == Verdict::HandOver
    });
    let deadline = if is_cut_off && !is_alone { Some(if has_nat { noticed + 10 } else { 10 }) } else { None };
    if handover.is_some() != deadline.is_some() || handover > deadline {
        return Err(format!(
            "the handover is in second {handover:?}, but its deadline is {deadline:?}; NAT: {has_nat}"
        ));
    }
    Ok(())
}

#[test]
fn only_an_unreachable_leader_hands_over() {
    for_seeds(|seed| check(&mut Rng::new(seed)));
}
