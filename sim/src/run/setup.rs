//! The cluster that a seeded run simulates.

use crate::plan::{FaultKind, Plan, PlanSettings, faults_among, name};
use crate::reconfiguration::Change;
use crate::world::Setup;
use crate::world::enumerate::Bounds;
use crate::world::event::HostId;
use crate::world::layout::{HOSTS_MAX, Layout};
use primacy_core::policy::standby_cluster::REMOTE;
use primacy_core::{Config, Name, Span};
use std::sync::Arc;

/// Checks that a plan from a file can be run. The error names the setting and its valid values.
pub(crate) fn validate(plan: &Plan) -> Result<(), String> {
    let (settings, count) = (&plan.settings, plan.settings.clock_ppm.len());
    if !(1..=usize::from(HOSTS_MAX)).contains(&count) {
        return Err(format!("clock_ppm has {count} entries; give one for each of 1 to {HOSTS_MAX} hosts"));
    }
    if settings.clock_ppm.iter().any(|ppm| ppm.unsigned_abs() >= 1_000_000) || settings.rate_ppm >= 1_000_000
    {
        return Err("a clock error is too large; keep clock_ppm and rate_ppm below 1000000".into());
    }
    if settings.commits_per_s > 1_000_000 {
        return Err("commits_per_s is too high; use at most 1000000".into());
    }
    if settings.acks >= count {
        return Err(format!(
            "{} synchronous standbys need more than {count} hosts; use at most {}",
            settings.acks,
            count - 1
        ));
    }
    let unusable = |problem| {
        format!("a ttl of {} is not usable ({problem}); use 3s or more", Span::millis(settings.ttl_ms))
    };
    config(settings, 0).validate().map_err(unusable)?;
    let known = faults_among(settings.hosts() + u8::from(plan.has_remote_site()));
    let is_known = |kind| known.contains(&kind) || matches!(kind, FaultKind::LinkCut(from, to) if from == to);
    match plan.faults.iter().position(|fault| !is_known(fault.what)) {
        Some(at) => {
            Err(format!("fault {} needs a host that the cluster lacks; use hosts 0 to {}", at + 1, count - 1))
        }
        None => Ok(()),
    }
}

fn config(settings: &PlanSettings, host: HostId) -> Config {
    let me = Name::from(name(host).to_string().as_str());
    let mut config = Config::new(me, Span::millis(settings.ttl_ms));
    config.crash_failover = true;
    config.suspend_timeout = Some(Span::secs(30));
    let replication = Change::Replication { standbys: settings.acks, fixed: settings.chosen };
    for setting in [Change::Ttl(settings.ttl_ms), replication, Change::Failsafe(settings.failsafe)] {
        setting.apply(&mut config, settings.rate_ppm);
    }
    config.lag_bytes_max = settings.lag_max;
    config.strict = Some(settings.strict).into();
    config.sync_priority += u32::from(host == settings.hosts() - 1);
    config.suspect_after = if settings.early { Span::millis(900) } else { Span::ZERO };
    config.clone_timeout = Span::secs(120);
    config.instance_timeout = Span::secs(20);
    (config.start_timeout, config.stop_timeout) = (config.instance_timeout, config.instance_timeout);
    config
}

/// Builds the nodes' configurations from the plan's parameters.
pub(super) fn setup(plan: &Plan, outside: bool) -> Arc<Setup> {
    let configs = (0..plan.settings.hosts()).map(|host| {
        let config = config(&plan.settings, host);
        config.validate().expect("the simulator's settings must be valid");
        Arc::new(config)
    });
    let remote = plan
        .has_remote_site()
        .then(|| Arc::new(Config::new(REMOTE.into(), Span::millis(plan.settings.ttl_ms))));
    Arc::new(Setup {
        configs: configs.chain(remote).collect(),
        layout: Layout::FLAT,
        instant: false,
        outside,
        bounds: Bounds::default(),
    })
}
