//! Cases for migrations from other managers, and back to Patroni.

mod auto_failover;
mod generated;
mod load;
mod patroni;
mod running;
mod stolon;

use crate::cases::harness::{Case, Store};

pub(crate) const CASES: &[Case] = &[
    Case::full("migrate-patroni-async", running::asynchronous),
    Case::full("migrate-patroni-sync", running::synchronous),
    Case::full("migrate-back-to-patroni", running::back_to_patroni),
    Case::full("migrate-patroni-consul", running::on_other_store).on(Store::Consul),
    Case::full("migrate-patroni-zookeeper", running::on_other_store).on(Store::ZooKeeper),
    Case::full("migrate-stolon", stolon::adopt_keepers),
    Case::full("migrate-pg-auto-failover", auto_failover::adopt_pair),
];
