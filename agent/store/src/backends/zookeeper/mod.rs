//! ZooKeeper as a store. It needs version 3.6, for reads of several nodes at once and for recursive watches.

mod multi;
mod nodes;
mod servers;
mod session;
mod tunnel;

pub(crate) use nodes::ZooKeeperNodes;
