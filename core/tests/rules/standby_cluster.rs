//! Standby clusters. The simulator and the model cover their elections, promotion and demotion.

use crate::host::*;
use primacy_core::instance::PersistentState;
use primacy_core::store::View;
use primacy_core::{Epoch, Guard, Input, Options, Span, Time};

#[test]
fn standby_leader_ignores_a_guard_that_another_cluster_has_armed() {
    let former_primary = PersistentState { highest: Epoch(0), led: Epoch(1), ..persistent_state("a", &[1]) };
    let mut host = Host::new(config("a"), former_primary, View::default(), stopped(at(1, 100)));
    let mut options = Options::default();
    options.standby_cluster = true;
    host.node = host.node.clone().with_options(options);
    host.input(Input::Guard(Guard::Armed { epoch: Epoch(1), until: Time(0) + Span::secs(3_600) }));
    host.complete_startup();
    host.settle_until("primary");
    assert!(host.node.is_standby_leader(host.now));
    assert_eq!(host.node.lease().map(|lease| lease.epoch), Some(Epoch(1)));
}
