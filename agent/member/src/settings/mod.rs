//! The configuration: Patroni's YAML file, the dynamic configuration and environment variables, validated and merged
//! into [`Settings`]. The parser is in [`primacy_config`].

mod address;
mod allowlist;
pub mod backup;
mod client;
mod commands;
mod consul;
mod environment;
mod etcd;
pub mod hba;
mod kubernetes;
mod lenient;
#[cfg(test)]
mod lenient_tests;
mod literals;
pub mod live;
mod log;
pub mod log_layout;
mod managed_etcd;
pub mod masking;
mod member;
mod methods;
mod passwords;
pub mod pause;
mod pgbouncer;
mod pki;
mod postgres;
mod programs;
mod proxy;
#[cfg(test)]
mod reference_tests;
mod replication_defaults;
mod rest;
mod slots;
mod source;
mod standby_cluster;
mod storage;
mod store;
mod store_choice;
mod store_name;
#[cfg(test)]
mod store_tests;
#[cfg(test)]
mod tests;
pub mod unsupported;
mod watchdog;
mod zookeeper;

use primacy_config::{core_config, errors, files, keys, known, parsed, section, time, timing, unknown, yaml};

pub use address::{Address, Endpoint};
pub use allowlist::Allowlist;
pub use client::{ClientOptions, StoreUrl};
pub use files::is_yaml;
pub use log::{Log, LogFiles};
pub use managed_etcd::ManagedEtcd;
pub use member::{Settings, refuse};
pub use methods::{BootstrapMethod, Method, TARGETS as RECOVERY_TARGETS};
pub use parsed::is_member_name;
pub use passwords::Passwords;
pub use pgbouncer::PgBouncer;
pub use pki::{Pki, is_host};
pub use postgres::{ForRole, Login, Postgres};
pub use primacy_config::tags;
pub use proxy::{PoolerSettings, ProxyPorts, ProxySettings, parse_bytes};
pub use rest::Rest;
pub use section::{Section, changed, patch};
pub use source::{DEFAULT_PATH, Source};
pub use standby_cluster::StandbyCluster;
pub use store::{
    Consul, ConsulService, Kubernetes, Permission, RoleLabels, ServiceEndpoint, Srv, StoreKind,
    StoreSettings, ZooKeeper,
};
pub use store_name::STORE;
pub use time::{parse_duration, parse_future_time, parse_time};
pub use timing::TTL_SECONDS;
pub use unknown::{KeyWarning, similar};
pub use watchdog::WatchdogPolicy;
pub use yaml::document;
