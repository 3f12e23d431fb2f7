//! A TCP proxy for PostgreSQL sessions.
//!
//! The proxy makes no routing decisions. Its owner publishes a [`Route`] for each port, and the proxy enforces
//! it: new connections go to the route's backends or are held, and sessions on other servers are cut.
//!
//! Only a connection's startup packets are parsed. Until a server has answered them they can be repeated, so
//! the connection can still move to another server. All later bytes, including TLS, are copied unchanged.
//!
//! Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `proxy` | the public handle, the threads and the accept loops |
//! | `session` | one client connection from accept to close |
//! | `dial`, `cancel`, `relay` | finding a server that answers; cancel requests; copying bytes |
//! | `client` | reading startup packets and refusing a client |
//! | `balancer`, `admission` | the current route of a port, and the choice of a server; the connection limits |
//! | `server`, `negotiation` | one backend's addresses, health and sessions; the last answer to an SSLRequest |
//! | `wire`, `socket` | PostgreSQL's startup messages; socket options and the open files limit |
//! | `route`, `settings`, `stats` | public data types |

mod admission;
mod balancer;
mod cancel;
mod client;
mod dial;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod negotiation;
mod proxy;
mod relay;
mod route;
mod server;
mod session;
mod settings;
mod socket;
mod stats;
mod wire;

pub use proxy::Proxy;
pub use route::{Backend, Route, boottime};
pub use settings::{Balance, Limits, Listener};
pub use stats::Stats;

/// Locks `mutex`. A panic in one session must not stop the others, so poisoning is ignored.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
