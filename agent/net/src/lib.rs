//! Name resolution and TCP connections that survive the loss of a name server, or of one address of a name.
//!
//! DNS often fails together with the primary, and the C library then needs longer for a lookup than any request may take. The
//! process therefore has one table of names, for all its threads and runtimes. A lookup outlives its caller, and the last known
//! addresses are used while it is late or fails.
//!
//! A `host` is a name or an IP address.

mod connect;
mod lookup;
mod name_servers;
mod names;
mod table;
#[cfg(test)]
mod tests;

pub use connect::{connect, connect_responsive, connect_within, race};
pub use name_servers::NameServers;
pub use names::{refresh, resolve, resolve_for_access};
pub use table::{demote, dns_problem, is_withdrawn, known, timed_out};
