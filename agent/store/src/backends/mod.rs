//! One implementation of [`Backend`](crate::backend::Backend) for each kind of store.
//!
//! `document` builds it from read, replace-if-unchanged and watch, for the stores without etcd's transactions. `conformance` runs the
//! same tests on all of them.

#[cfg(test)]
mod conformance;
pub(crate) mod consul;
pub(crate) mod document;
pub mod etcd;
pub(crate) mod kubernetes;
#[cfg(feature = "zookeeper")]
pub(crate) mod zookeeper;
