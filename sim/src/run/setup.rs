//! The cluster that a seeded run simulates.

use crate::plan::{HOSTS, Plan, name};
use crate::reconfiguration::Change;
use crate::world::Setup;
use crate::world::enumerate::Bounds;
use primacy_core::policy::standby_cluster::REMOTE;
use primacy_core::{Config, Name, Span};
use std::sync::Arc;

/// Builds the nodes' configurations from the plan's parameters.
pub(super) fn setup(plan: &Plan, outside: bool) -> Arc<Setup> {
    let configs = (0..HOSTS).map(|host| {
        let me = Name::from(name(host).to_string().as_str());
        let mut config = Config::new(me, Span::millis(plan.knobs.ttl_ms));
        let knobs = &plan.knobs;
        let replication = Change::Replication { standbys: knobs.acks, fixed: knobs.chosen };
        for setting in [Change::Ttl(knobs.ttl_ms), replication, Change::Failsafe(knobs.failsafe)] {
            setting.apply(&mut config, knobs.rate_ppm);
        }
        config.lag_bytes_max = knobs.lag_max;
        config.strict = knobs.strict;
        config.sync_priority += u32::from(host == HOSTS - 1);
        config.suspect_after = if knobs.early { Span::millis(900) } else { Span::ZERO };
        config.clone_patience = Span::secs(120);
        config.instance_patience = Span::secs(20);
        (config.start_patience, config.stop_patience) = (config.instance_patience, config.instance_patience);
        config.validate().expect("the simulator's settings must be valid");
        Arc::new(config)
    });
    let remote =
        plan.has_remote_site().then(|| Arc::new(Config::new(REMOTE.into(), Span::millis(plan.knobs.ttl_ms))));
    Arc::new(Setup {
        configs: configs.chain(remote).collect(),
        instant: false,
        outside,
        bounds: Bounds::default(),
    })
}
