//! External etcd, Consul and ZooKeeper, and the records in them.

pub(super) mod etcd;
pub(super) mod formats;
pub(super) mod member_name;
pub(super) mod names;
pub(super) mod stores;
