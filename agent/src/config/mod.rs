//! The configuration: Patroni's YAML file, the dynamic configuration and environment variables, validated and merged
//! into [`Settings`].

mod address;
mod allowlist;
mod client;
mod commands;
mod core_config;
mod environment;
mod errors;
mod etcd;
mod known;
mod lenient;
#[cfg(test)]
mod lenient_tests;
mod literals;
pub mod live;
mod log;
pub mod log_layout;
mod managed_etcd;
mod methods;
pub mod pause;
mod pgbouncer;
mod pki;
mod postgres;
mod programs;
mod proxy;
mod raw;
mod rest;
mod section;
mod settings;
mod shape;
mod slots;
mod source;
mod standby_cluster;
mod storage;
pub mod tags;
#[cfg(test)]
mod tests;
mod time;
mod timing;
mod unknown;
pub mod unsupported;
mod watchdog;
mod yaml;

pub use address::{Address, Endpoint};
pub use allowlist::Allowlist;
pub use client::{ClientOptions, StoreUrl};
pub use etcd::{Srv, StoreSettings};
pub use log::{Log, LogFiles};
pub use managed_etcd::ManagedEtcd;
pub use methods::{BootstrapMethod, Method, TARGETS as RECOVERY_TARGETS};
pub use pgbouncer::PgBouncer;
pub use pki::{Pki, is_host};
pub use postgres::{ForRole, Login, Postgres};
pub use proxy::{ProxyPorts, ProxySettings, parse_bytes};
pub use rest::Rest;
pub use section::{Section, changed, patch};
pub use settings::{Settings, is_member_name};
pub use source::{DEFAULT_PATH, Source, is_yaml};
pub use standby_cluster::StandbyCluster;
pub use time::{parse_duration, parse_future_time, parse_time};
pub use timing::TTL_SECONDS;
pub use unknown::{KeyWarning, similar};
pub use watchdog::WatchdogPolicy;
pub use yaml::document;
