//! The control side of the proxy: it finds the members, feeds their answers to the core's
//! [router](primacy_core::policy::routing), and passes its decisions to [`primacy_proxy`], which forwards the sessions.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `standalone`, `embedded` | the life of `primacy proxy`, and of the proxy inside an agent |
//! | `pooler` | the PgBouncer of `primacy proxy` |
//! | `service` | publishes the routes; `sockets` binds its ports |
//! | `self_check` | the condition that the proxy reports to the agents |
//! | `monitoring` | metrics and health checks |
//! | `discovery` | runs the router; `sources` supplies its inputs from the store and the agents |
//! | `saved_agents` | keeps the discovered agents for the next start |

mod discovery;
mod embedded;
mod monitoring;
mod pooler;
mod saved_agents;
mod self_check;
mod service;
mod sockets;
mod sources;
pub mod standalone;

pub use embedded::embed;
pub use pooler::check_pooler;
pub use sockets::{bind, check_source};
