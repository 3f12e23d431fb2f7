//! Finds the members, and feeds their answers to the core's [router](primacy_core::policy::routing), which chooses the servers for
//! a proxy's clients.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `discovery` | runs the router; `sources` supplies its inputs from the store and the agents |
//! | `saved_agents` | keeps the discovered agents for the next start |
//! | [`proxies`] | what an agent knows about the proxies that ask it |
//! | [`sockets`] | the local addresses of a proxy |

pub(crate) mod discovery;
pub mod proxies;
mod saved_agents;
pub mod sockets;
pub(crate) mod sources;
