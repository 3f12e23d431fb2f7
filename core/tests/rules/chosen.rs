//! Commits that wait for members that are chosen for it.

use crate::durability::{acks, found, one, ruled, stored, streamed, until};
use crate::host::*;
use primacy_core::Config;
use primacy_core::instance::{Instance, Op};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Member, QuorumRecord, Record};

fn chosen() -> Config {
    Config { chosen: true, ..one() }
}

/// Who is chosen in the end by an `a` that finds this rule, while these stream, so many bytes behind.
fn picks(
    config: Config,
    before: QuorumRecord,
    behind: &[(&str, u64)],
    members: impl IntoIterator<Item = Member>,
) -> QuorumRecord {
    let acknowledge = before.quorum.sync_standbys();
    picks_after(acknowledge, config, before, behind, members)
}

/// The same, while it asks for these at first.
fn picks_after(
    wanted: SyncStandbys,
    config: Config,
    before: QuorumRecord,
    behind: &[(&str, u64)],
    members: impl IntoIterator<Item = Member>,
) -> QuorumRecord {
    let there = |end: u64, wanted| {
        let followers: Vec<_> = behind.iter().map(|(name, lag)| (*name, end - lag)).collect();
        streamed(end, &followers, wanted)
    };
    let mut a = found(config, before, there(200, wanted));
    a.news(members.into_iter().map(Record::Member));
    for round in 2..9 {
        let now = a.now;
        until(&mut a, |a| a.now >= now + secs(1));
        let Instance::Primary { acks, .. } = a.postgres.clone() else { panic!("it leads") };
        a.sees(there(round * 200, acks));
    }
    stored(&a)
}

fn usual() -> [Member; 2] {
    [member("b", 1), member("c", 1)]
}

const BOTH: &[(&str, u64)] = &[("b", 0), ("c", 0)];

#[test]
fn just_so_many_are_chosen_and_only_they_are_elected() {
    assert_eq!(picks(chosen(), ruled(1, &["b", "c"]), BOTH, usual()), ruled(1, &["b"]));
    let two = Config { acks: 2, ..chosen() };
    assert_eq!(picks(two, ruled(2, &["b", "c"]), BOTH, usual()), ruled(2, &["b", "c"]));
}

#[test]
fn who_was_chosen_stays_unless_another_one_is_preferred() {
    assert_eq!(picks(chosen(), ruled(1, &["c"]), BOTH, usual()), ruled(1, &["c"]));
    let preferred = [Member { sync_priority: 2, ..member("b", 1) }, member("c", 1)];
    assert_eq!(picks(chosen(), ruled(1, &["c"]), BOTH, preferred), ruled(1, &["b"]));
}

#[test]
fn who_was_chosen_before_a_restart_goes_on() {
    for name in ["b", "c"] {
        let chosen_again =
            picks_after(SyncStandbys::block_commits(), chosen(), ruled(1, &[name]), BOTH, usual());
        assert_eq!(chosen_again, ruled(1, &[name]));
    }
}

#[test]
fn who_has_gone_or_lags_behind_is_replaced_by_who_does_not() {
    assert_eq!(picks(chosen(), ruled(1, &["b"]), &[("c", 0)], usual()), ruled(1, &["c"]));
    let lagging = |sync_lag_max, b, c| {
        let config = Config { sync_lag_max, ..chosen() };
        let all = usual().into_iter().chain([Member { sync_priority: 0, ..member("d", 1) }]);
        picks(config, ruled(1, &["b"]), &[("b", b), ("c", c), ("d", 0)], all)
    };
    for (bound, c, picked) in [(0, 0, "b"), (100, 0, "b"), (99, 0, "c"), (99, 49, "c"), (99, 50, "b")] {
        assert_eq!(lagging(bound, 100, c), ruled(1, &[picked]), "{bound} {c}");
    }
}

/// It may have stood for a moment.
#[test]
fn who_is_given_time_to_come_back_is_not_replaced_meanwhile() {
    let there = |followers: &[_]| streamed(200, followers, acks(1, &["b"]));
    let mut a = found(chosen(), ruled(1, &["b"]), there(&[("c", 200)]));
    let begun = a.now;
    until(&mut a, |a| {
        assert_eq!(stored(a), ruled(1, &["b"]));
        a.now >= begun + ms(900)
    });
    until(&mut a, |a| stored(a) != ruled(1, &["b"]));
    assert!(a.now >= begun + secs(1));
}

#[test]
fn who_does_not_want_to_acknowledges_nothing_in_either_mode() {
    let without = || [Member { sync_priority: 0, ..member("b", 1) }, member("c", 1)];
    for config in [one(), chosen()] {
        assert_eq!(picks(config, ruled(1, &["b", "c"]), BOTH, without()), ruled(1, &["c"]));
    }
}

#[test]
fn a_reign_begins_with_whoever_is_there_first() {
    let mut a = Host::last_leader(chosen());
    a.settle();
    a.sees(streamed(100, &[("c", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    assert_eq!(stored(&a), ruled(1, &["c"]));
    until(&mut a, |a| a.op() == Some(&Op::Require(acks(1, &["c"]))));
}

/// Somebody has set what commits wait for, or rather don't.
#[test]
fn what_is_unsafe_is_mended_at_once() {
    let mut a = found(one(), ruled(1, &["b"]), streamed(200, &[("b", 199)], SyncStandbys::default()));
    let begun = a.now;
    until(&mut a, |a| stored(a) == ruled(0, &[]));
    assert!(a.now < begun + ms(900));
}

/// Whoever streams has all in a moment. If the primary were lost before that, nobody could lead.
#[test]
fn the_rule_is_not_emptied_for_want_of_the_last_bytes() {
    let mut a = Host::last_leader(one());
    a.settle();
    a.sees(streamed(100, &[("c", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    let require = a.order();
    a.postgres = streamed(110, &[("b", 100), ("c", 109)], SyncStandbys::block_commits());
    a.done(&require);
    let begun = a.now;
    until(&mut a, |a| {
        assert_eq!(stored(a), ruled(1, &["c"]));
        a.now >= begun + ms(900)
    });
    a.sees(streamed(120, &[("b", 120), ("c", 120)], acks(1, &["c"])));
    until(&mut a, |a| stored(a) == ruled(1, &["b", "c"]));
}
