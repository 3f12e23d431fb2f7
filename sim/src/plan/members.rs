//! The settings of members as the agent derives them from configuration files.

use crate::cluster::{Cluster, Workload};
use crate::world::event::{HostId, name};
use crate::world::layout::Layout;
use primacy_config::core_config;
use primacy_config::errors::Errors;
use primacy_config::parsed::Parsed;
use primacy_core::Config;

/// The commits of the simulated client in each second. Each writes one WAL record.
pub(super) const COMMITS_PER_S: u64 = 10;

/// The settings of the failover protocol that `primacy init` writes.
const INIT_FILE: &str = "bootstrap: {dcs: {synchronous_mode: quorum, postgresql: {use_pg_rewind: true}}}";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    pub configs: Vec<Config>,
    pub layout: Layout,
}

impl Members {
    /// The members that `primacy init` and `primacy join` create.
    pub(crate) fn defaults(hosts: HostId) -> Members {
        let Parsed { file, .. } = Parsed::read(INIT_FILE, None).expect("the default settings are valid");
        let config = core_config::config("a", &file, &mut Errors::default());
        let member = |host| simulated(&config, host, &Workload::default());
        Members { configs: (0..hosts).map(member).collect(), layout: Layout::FLAT }
    }

    pub(crate) fn of(cluster: &Cluster) -> Members {
        let members = (0..).zip(&cluster.members);
        let configs = members.map(|(host, member)| simulated(&member.config, host, &cluster.workload));
        Members { configs: configs.collect(), layout: cluster.layout() }
    }
}

/// The world measures lag in records.
fn simulated(config: &Config, host: HostId, workload: &Workload) -> Config {
    let me = name(host).to_string().as_str().into();
    let bytes_per_s = workload.commits_per_second * workload.wal_bytes_per_commit;
    let records = |bytes: u64| bytes.saturating_mul(COMMITS_PER_S).div_ceil(bytes_per_s).min(1 << 60);
    Config {
        me,
        lag_bytes_max: records(config.lag_bytes_max),
        sync_lag_max: records(config.sync_lag_max),
        ..config.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_match_a_file_that_init_has_written() {
        let cluster =
            crate::cluster::load(&[crate::checkout::path("agent/fixtures/v1-init/primacy.yml")]).unwrap();
        assert_eq!(Members::of(&cluster), Members::defaults(1));
    }
}
