//! State changes that involve several components, and the effects that go with them.
//!
//! Roles and input handlers are built from these functions.

pub(crate) mod command;
pub(crate) mod comparison;
pub(crate) mod copied;
pub(crate) mod crash;
pub(crate) mod cut_off;
pub(crate) mod demote;
pub(crate) mod drain;
pub(crate) mod exit;
pub(crate) mod failsafe;
pub(crate) mod fencing;
pub(crate) mod fitness;
pub(crate) mod inquiry;
pub(crate) mod lease;
pub(crate) mod maintenance;
pub(crate) mod observe;
pub(crate) mod operation;
pub(crate) mod outputs;
pub(crate) mod overdue;
pub(crate) mod peers;
pub(crate) mod reconfigure;
pub(crate) mod remote_standbys;
pub(crate) mod restart;
pub(crate) mod reverted;
pub(crate) mod space;
pub(crate) mod store;
pub(crate) mod suspension;
pub(crate) mod switchover;
