//! A running proxy. [`crate::routing`] chooses the servers, and [`primacy_forwarder`] forwards the sessions.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `standalone`, `embedded` | the life of `primacy proxy`, and of the proxy inside an agent |
//! | `handover` | replaces the process of `primacy proxy` without closing a port |
//! | `running` | the ports and the poolers of that process |
//! | `service` | binds the ports, and publishes the routes |
//! | `self_check` | the condition that the proxy reports to the agents |
//! | `monitoring` | metrics and health checks |

mod embedded;
mod handover;
mod monitoring;
mod running;
mod self_check;
mod service;
pub mod standalone;

pub use embedded::embed;
pub use running::Configuration;
