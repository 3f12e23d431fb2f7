//! Selection of fixed synchronous standbys (`synchronous_mode: on`).

use crate::host::*;
use crate::sync_replication::{
    restarted_leader, run_until, stored_quorum, sync_config, sync_primary, sync_quorum, sync_standbys,
};
use primacy_core::Config;
use primacy_core::instance::{Instance, Op};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Member, QuorumRecord, Record};

fn chosen() -> Config {
    Config { chosen: true, ..sync_config() }
}

/// The quorum record on which leader `a` settles, starting from `before`, while standbys stream with these
/// lags in bytes.
fn selected_quorum(
    config: Config,
    before: QuorumRecord,
    behind: &[(&str, u64)],
    members: impl IntoIterator<Item = Member>,
) -> QuorumRecord {
    let acknowledge = before.quorum.sync_standbys();
    selected_quorum_from(acknowledge, config, before, behind, members)
}

/// Like [`selected_quorum`], with `wanted` as PostgreSQL's initial synchronous standbys.
fn selected_quorum_from(
    wanted: SyncStandbys,
    config: Config,
    before: QuorumRecord,
    behind: &[(&str, u64)],
    members: impl IntoIterator<Item = Member>,
) -> QuorumRecord {
    let instance = |end: u64, wanted| {
        let followers: Vec<_> = behind.iter().map(|(name, lag)| (*name, end - lag)).collect();
        sync_primary(end, &followers, wanted)
    };
    let mut a = restarted_leader(config, before, instance(200, wanted));
    a.write_watched(members.into_iter().map(Record::Member));
    for round in 2..9 {
        let now = a.now;
        run_until(&mut a, |a| a.now >= now + secs(1));
        let Instance::Primary { acks, .. } = a.postgres.clone() else {
            panic!("PostgreSQL is not a primary")
        };
        a.observe(instance(round * 200, acks));
    }
    stored_quorum(&a)
}

fn default_members() -> [Member; 2] {
    [member("b", 1), member("c", 1)]
}

const BOTH: &[(&str, u64)] = &[("b", 0), ("c", 0)];

#[test]
fn selects_configured_number_of_electable_standbys() {
    assert_eq!(
        selected_quorum(chosen(), sync_quorum(1, &["b", "c"]), BOTH, default_members()),
        sync_quorum(1, &["b"])
    );
    let two = Config { acks: 2, ..chosen() };
    assert_eq!(
        selected_quorum(two, sync_quorum(2, &["b", "c"]), BOTH, default_members()),
        sync_quorum(2, &["b", "c"])
    );
}

#[test]
fn keeps_sync_standby_unless_another_has_priority() {
    assert_eq!(
        selected_quorum(chosen(), sync_quorum(1, &["c"]), BOTH, default_members()),
        sync_quorum(1, &["c"])
    );
    let preferred = [Member { sync_priority: 2, ..member("b", 1) }, member("c", 1)];
    assert_eq!(selected_quorum(chosen(), sync_quorum(1, &["c"]), BOTH, preferred), sync_quorum(1, &["b"]));
}

#[test]
fn keeps_sync_standby_across_restart() {
    for name in ["b", "c"] {
        let chosen_again = selected_quorum_from(
            SyncStandbys::block_commits(),
            chosen(),
            sync_quorum(1, &[name]),
            BOTH,
            default_members(),
        );
        assert_eq!(chosen_again, sync_quorum(1, &[name]));
    }
}

#[test]
fn replaces_absent_or_lagging_sync_standby() {
    assert_eq!(
        selected_quorum(chosen(), sync_quorum(1, &["b"]), &[("c", 0)], default_members()),
        sync_quorum(1, &["c"])
    );
    let lagging = |sync_lag_max, b, c| {
        let config = Config { sync_lag_max, ..chosen() };
        let all = default_members().into_iter().chain([Member { sync_priority: 0, ..member("d", 1) }]);
        selected_quorum(config, sync_quorum(1, &["b"]), &[("b", b), ("c", c), ("d", 0)], all)
    };
    for (bound, c, picked) in [(0, 0, "b"), (100, 0, "b"), (99, 0, "c"), (99, 49, "c"), (99, 50, "b")] {
        assert_eq!(lagging(bound, 100, c), sync_quorum(1, &[picked]), "{bound} {c}");
    }
}

/// A synchronous standby that is not streaming is kept for a grace period, because it may have disconnected
/// only briefly to take part in an election.
#[test]
fn keeps_sync_standby_during_grace_period() {
    let instance = |followers: &[_]| sync_primary(200, followers, sync_standbys(1, &["b"]));
    let mut a = restarted_leader(chosen(), sync_quorum(1, &["b"]), instance(&[("c", 200)]));
    let started = a.now;
    run_until(&mut a, |a| {
        assert_eq!(stored_quorum(a), sync_quorum(1, &["b"]));
        a.now >= started + ms(900)
    });
    run_until(&mut a, |a| stored_quorum(a) != sync_quorum(1, &["b"]));
    assert!(a.now >= started + secs(1));
}

#[test]
fn nosync_member_is_never_synchronous() {
    let without = || [Member { sync_priority: 0, ..member("b", 1) }, member("c", 1)];
    for config in [sync_config(), chosen()] {
        assert_eq!(
            selected_quorum(config, sync_quorum(1, &["b", "c"]), BOTH, without()),
            sync_quorum(1, &["c"])
        );
    }
}

#[test]
fn new_epoch_selects_first_connected_standby() {
    let mut a = Host::last_leader(chosen());
    a.settle();
    a.observe(sync_primary(100, &[("c", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["c"]));
    run_until(&mut a, |a| a.op() == Some(&Op::Require(sync_standbys(1, &["c"]))));
}

/// PostgreSQL's synchronous standbys were cleared outside the agent, so the quorum record no longer
/// guarantees anything.
#[test]
fn unsafe_quorum_record_is_corrected_immediately() {
    let mut a = restarted_leader(
        sync_config(),
        sync_quorum(1, &["b"]),
        sync_primary(200, &[("b", 199)], SyncStandbys::default()),
    );
    let started = a.now;
    run_until(&mut a, |a| stored_quorum(a) == sync_quorum(0, &[]));
    assert!(a.now < started + ms(900));
}

/// Streaming standbys catch up within moments. With an empty quorum record, no standby could replace a lost
/// primary.
#[test]
fn quorum_survives_briefly_lagging_standbys() {
    let mut a = Host::last_leader(sync_config());
    a.settle();
    a.observe(sync_primary(100, &[("c", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    let require = a.take_operation();
    a.postgres = sync_primary(110, &[("b", 100), ("c", 109)], SyncStandbys::block_commits());
    a.complete(&require);
    let started = a.now;
    run_until(&mut a, |a| {
        assert_eq!(stored_quorum(a), sync_quorum(1, &["c"]));
        a.now >= started + ms(900)
    });
    a.observe(sync_primary(120, &[("b", 120), ("c", 120)], sync_standbys(1, &["c"])));
    run_until(&mut a, |a| stored_quorum(a) == sync_quorum(1, &["b", "c"]));
}
