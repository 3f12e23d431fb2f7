//! A running proxy. [`crate::routing`] chooses the servers, and [`primacy_forwarder`] forwards the sessions.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `standalone`, `embedded` | the life of `primacy proxy`, and of the proxy inside an agent |
//! | `service` | binds the ports, and publishes the routes |
//! | `self_check` | the condition that the proxy reports to the agents |
//! | `monitoring` | metrics and health checks |

mod embedded;
mod monitoring;
mod self_check;
mod service;
pub mod standalone;

pub use embedded::embed;
