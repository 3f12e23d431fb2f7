//! Strict mode by default, and the report of a primary that commits alone.

use crate::host::*;
use crate::sync_replication::{promoted, sync_config, sync_primary, sync_standbys};
use primacy_core::instance::Instance;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::Record;
use primacy_core::{Config, Strict};

fn automatic() -> Config {
    Config { strict: Strict::Automatic, ..sync_config() }
}

fn next_heartbeat(a: &mut Host) {
    a.wake_at(a.now + ms(1_250));
    a.settle();
}

/// A primary whose commits have waited for `b` or `c`, and which has just lost both.
fn without_standbys(mut a: Host) -> Host {
    a.observe(sync_primary(100, &[("b", 100), ("c", 100)], SyncStandbys::block_commits()));
    a.settle();
    next_heartbeat(&mut a);
    let Instance::Primary { acks, .. } = a.postgres.clone() else { panic!("no primary") };
    a.observe(sync_primary(100, &[], acks));
    next_heartbeat(&mut a);
    a
}

#[test]
fn commits_block_if_the_cluster_has_a_spare_standby() {
    let a = without_standbys(promoted(automatic()));
    assert_eq!(a.postgres, sync_primary(100, &[], sync_standbys(1, &["b", "c"])));
    assert!(!a.node.status(a.now).commits_alone);
}

#[test]
fn a_primary_with_one_possible_standby_commits_alone_and_says_so() {
    let mut a = promoted(automatic());
    a.write_watched([Record::Member(member("c", 0))]);
    let a = without_standbys(a);
    assert_eq!(a.postgres, sync_primary(100, &[], SyncStandbys::default()));
    assert!(a.node.status(a.now).commits_alone);
}

#[test]
fn removing_a_member_ends_strict_mode() {
    let a = without_standbys(promoted(automatic()));
    let mut a = a.with_cluster(|facts| facts.detached_members = ["b".into(), "c".into()].into());
    next_heartbeat(&mut a);
    assert_eq!(a.postgres, sync_primary(100, &[], SyncStandbys::default()));
    assert!(!a.node.status(a.now).commits_alone, "a single member has no standby to miss");
}

#[test]
fn a_delayed_standby_is_no_spare() {
    let a = promoted(automatic()).with_cluster(|facts| facts.delayed_members = ["c".into()].into());
    let a = without_standbys(a);
    assert_eq!(a.postgres, sync_primary(100, &[], SyncStandbys::default()));
    assert!(a.node.status(a.now).commits_alone);
}

#[test]
fn an_absent_member_keeps_strict_mode_but_does_not_begin_it() {
    let without_c = |a: Host| a.with_cluster(|facts| facts.absent_members = ["c".into()].into());
    let never_strict = without_standbys(without_c(promoted(automatic())));
    assert_eq!(never_strict.postgres, sync_primary(100, &[], SyncStandbys::default()));
    let mut strict = without_c(without_standbys(promoted(automatic())));
    next_heartbeat(&mut strict);
    assert_eq!(strict.postgres, sync_primary(100, &[], sync_standbys(1, &["b", "c"])));
}

#[test]
fn a_cluster_whose_standbys_have_never_streamed_serves() {
    let mut a = promoted(automatic());
    next_heartbeat(&mut a);
    assert_eq!(a.role(), "primary");
    assert_eq!(a.postgres, sync_primary(100, &[], SyncStandbys::default()));
}
