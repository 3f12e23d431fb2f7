//! Live upgrade: the agent and then the guard execute the installed program in place, while PostgreSQL and
//! etcd keep running.
//!
//! To the node, the new agent is an agent that has restarted after a crash, so safety does not depend on this
//! module. It only arranges that clients notice nothing.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `upgrader` | the steps of an upgrade |
//! | `member` | the steps that concern PostgreSQL, the guard and the leader lease; a witness has none |
//! | `preflight` | the checks that the new executable makes before anything changes |
//! | `handover` | the state and the descriptors that pass from the old program to the new one |
//! | `socket`, `children` | the connection to `primacy upgrade`; the agent's child processes |

mod children;
mod handover;
mod member;
pub(crate) mod preflight;
pub(crate) mod socket;
mod upgrader;

pub(super) use handover::Held;
pub(super) use member::Member;
pub(super) use upgrader::Upgrader;
