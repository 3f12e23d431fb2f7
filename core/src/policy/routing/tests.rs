use super::*;
use crate::protocol::records::Released;
use crate::types::{Incarnation, MachineId, Nonce};
use alloc::string::String;

/// The members' clocks are far from the proxy's.
const OFFSET: Span = Span::secs(1_000);

fn at(ms: u64) -> Time {
    Time(0) + Span::millis(ms)
}

fn lease(holder: &str, epoch: u32) -> LeaseRecord {
    LeaseRecord {
        epoch: Epoch(epoch),
        holder: holder.into(),
        boot: Incarnation(1),
        machine: MachineId(1),
        nonce: Nonce(1),
        ttl: Span::secs(5),
        suspect_after: Span::ZERO,
        released: None,
    }
}

fn leader(epoch: u32, until_ms: u64) -> Offer {
    Offer::Leader { epoch: Epoch(epoch), admits_until: Some(at(until_ms) + OFFSET), wal_end: Lsn(100 << 20) }
}

fn standby(follows: Option<u32>, replayed_mb: u64) -> Offer {
    let follows = follows.map(Epoch);
    let replayed = Lsn(replayed_mb << 20);
    Offer::Standby { follows, replayed, wal_end: replayed, noloadbalance: false }
}

/// Delivers an answer without delay.
fn answer(router: &mut Router, name: &str, offer: Offer, ms: u64) {
    let answer = Answer::new(offer, at(ms) + OFFSET, at(ms) + OFFSET);
    router.observe_answer(&name.into(), &answer, at(ms), at(ms));
}

/// `OPEN/KEEP`, for members with names of one letter.
fn summary(route: &Route) -> String {
    let letters = |names: &[Name]| names.iter().map(Name::as_str).collect::<String>();
    alloc::format!("{}/{}", letters(&route.open), letters(&route.keep))
}

fn read_write(router: &Router, ms: u64) -> String {
    summary(&router.routes(ReadOnly::default(), at(ms)).read_write)
}

fn read_only(router: &Router, fallback: bool, ms: u64) -> String {
    summary(&router.routes(ReadOnly { fallback, ..ReadOnly::default() }, at(ms)).read_only)
}

#[test]
fn a_confirmation_counts_from_the_request_and_its_end_cuts_nothing() {
    let mut router = Router::default();
    router.observe_lease(&lease("a", 1), at(0), at(0));
    assert_eq!(read_write(&router, 0), "/a");
    // The request takes 100 ms and waits 300 ms at the agent. The answer takes another 400 ms.
    let answer = Answer::new(leader(1, 1_100), at(100) + OFFSET, at(400) + OFFSET);
    router.observe_answer(&"a".into(), &answer, at(0), at(800));
    assert_eq!(router.deadline(at(800)), Some(at(998)));
    assert_eq!(
        [read_write(&router, 997), read_write(&router, 998), read_write(&router, 99_000)],
        ["a/a", "/a", "/a"]
    );
}

#[test]
fn a_long_lease_is_confirmed_for_a_short_time() {
    let mut router = Router::default();
    answer(&mut router, "a", leader(1, 30_000), 0);
    assert_eq!([read_write(&router, 1_900), read_write(&router, 2_000)], ["a/a", "/a"]);
}

#[test]
fn a_later_epoch_cuts_at_once_and_late_reports_do_not_undo_that() {
    let mut router = Router::default();
    answer(&mut router, "a", leader(1, 5_000), 0);
    router.observe_lease(&lease("b", 2), at(0), at(10));
    assert_eq!(read_write(&router, 10), "/b");
    router.observe_lease(&lease("a", 1), at(5), at(9_000));
    answer(&mut router, "a", leader(1, 99_000), 9_000);
    assert_eq!([read_write(&router, 9_000), read_only(&router, true, 9_000)], ["/b", "/b"]);
}

#[test]
fn a_release_cuts_and_outweighs_an_earlier_request() {
    let mut router = Router::default();
    let released = LeaseRecord { released: Some(Released { end: None, to: None }), ..lease("a", 1) };
    router.observe_lease(&released, at(0), at(50));
    let late = Answer::new(leader(1, 900), at(0) + OFFSET, at(0) + OFFSET);
    router.observe_answer(&"a".into(), &late, at(0), at(60));
    assert_eq!(read_write(&router, 60), "/");
}

#[test]
fn an_overtaken_answer_is_ignored() {
    let mut router = Router::default();
    answer(&mut router, "a", leader(1, 5_000), 0);
    answer(&mut router, "a", Offer::Down, 20);
    let late = Answer::new(leader(1, 5_000), at(0) + OFFSET, at(0) + OFFSET);
    router.observe_answer(&"a".into(), &late, at(10), at(30));
    assert_eq!(read_write(&router, 30), "/a");
}

#[test]
fn a_recreated_cluster_replaces_a_higher_epoch_after_a_silence() {
    let mut with_store = Router::default();
    let mut without = Router::default();
    with_store.observe_lease(&lease("a", 7), at(0), at(0));
    answer(&mut without, "a", leader(7, 900), 0);
    for (ms, expected) in [(4_999, "/a"), (5_000, "b/b")] {
        with_store.observe_lease(&lease("b", 1), at(ms), at(ms));
        for router in [&mut with_store, &mut without] {
            answer(router, "b", leader(1, 9_000), ms);
            assert_eq!(read_write(router, ms), expected);
        }
    }
}

#[test]
fn maintenance_mode_needs_no_agent_until_it_ends() {
    let paused = LeaseRecord { ttl: FOREVER, ..lease("a", 1) };
    let mut running = Router::default();
    let mut started = Router::default();
    let unfenced = Offer::Leader { epoch: Epoch(1), admits_until: Some(NEVER), wal_end: Lsn(0) };
    answer(&mut running, "a", unfenced, 0);
    answer(&mut running, "a", Offer::Unknown, 10);
    for router in [&mut running, &mut started] {
        router.observe_lease(&paused, at(20), at(20));
        assert_eq!(read_write(router, 99_000), "a/a");
        router.observe_lease(&lease("a", 1), at(99_000), at(99_000));
        assert_eq!(read_write(router, 99_000), "/a");
    }
}

#[test]
fn standbys_qualify_by_lag_tag_and_history() {
    let tagged = Offer::Standby {
        follows: Some(Epoch(2)),
        replayed: Lsn(100 << 20),
        wal_end: Lsn(0),
        noloadbalance: true,
    };
    for (offer, qualifies) in [
        (standby(Some(2), 84), true),
        (standby(Some(2), 83), false),
        (standby(Some(1), 100), false),
        (standby(None, 200), false),
        (tagged, false),
        (Offer::Down, false),
    ] {
        let mut router = Router::default();
        answer(&mut router, "a", leader(2, 5_000), 0);
        answer(&mut router, "b", offer, 1_000);
        let routes = [true, false].map(|fallback| read_only(&router, fallback, 1_000));
        assert_eq!(routes, if qualifies { ["b/ba", "b/b"] } else { ["a/ba", "/b"] }, "{offer:?}");
    }
}

#[test]
fn reads_continue_during_an_election_except_on_the_old_and_the_new_leader() {
    let mut router = Router::default();
    answer(&mut router, "a", leader(1, 900), 0);
    for name in ["b", "c"] {
        answer(&mut router, name, standby(Some(1), 100), 0);
        answer(&mut router, name, standby(None, 100), 1_000);
    }
    assert_eq!(read_only(&router, false, 1_000), "bc/bc");
    router.observe_lease(&lease("b", 2), at(0), at(1_100));
    assert_eq!([read_only(&router, false, 1_100), read_only(&router, true, 1_100)], ["c/c", "c/cb"]);
    answer(&mut router, "a", standby(None, 120), 1_200);
    assert_eq!(read_only(&router, false, 1_200), "c/ac", "the old primary may have diverged");
    assert_eq!(read_only(&router, false, 3_000), "/ac", "c has not answered");
}

#[test]
fn a_leader_that_has_become_a_standby_loses_its_sessions() {
    let mut router = Router::default();
    answer(&mut router, "a", leader(1, 900), 0);
    answer(&mut router, "a", standby(None, 100), 500);
    assert_eq!(read_write(&router, 500), "/");
}

#[test]
fn new_readers_prefer_the_standbys_of_the_proxys_site() {
    let standbys: Vec<Name> = Vec::from(["b".into(), "c".into()]);
    let read_only = Route { open: standbys.clone(), until: NEVER, keep: standbys.clone() };
    let near = |local: &str| {
        Routes { read_only: read_only.clone(), ..Routes::default() }
            .preferring(|name| name.as_str() == local)
            .read_only
    };
    assert_eq!((near("c").open, near("c").keep), (Vec::from(["c".into()]), standbys.clone()));
    assert_eq!(near("a").open, standbys);
}
