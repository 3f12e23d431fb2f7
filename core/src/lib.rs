//! The state machine behind Primacy's failover decisions.
//!
//! A [`Node`] decides what one member of a PostgreSQL cluster does. It has no clock, performs no I/O and uses no source of
//! randomness: [`Node::step`] takes the time and an [`Input`] and returns [`Output`]s, whose results come back as inputs. The
//! agent, the simulator and the model checker all run this code.
//!
//! ```
//! use primacy_core::instance::{Instance, Observation, OperationResult};
//! use primacy_core::store::{Request, Response, View};
//! use primacy_core::{Config, Incarnation, Input, Node, Output, Span, Time};
//!
//! let config = Config::new("db1".into(), Span::secs(5));
//! let mut node = Node::new(config.into(), Incarnation(42), Default::default(), None);
//!
//! // A new node probes PostgreSQL and reads the store. Here both turn out to be empty.
//! let mut next = Vec::new();
//! for output in node.step(Time(0), Input::Wake) {
//!     let found = Observation { instance: Instance::Absent, ..Observation::NOTHING };
//!     let result = match output {
//!         Output::Postgres(id, _) => Input::Performed(id, OperationResult { failure: None, found, recovered_to: None }),
//!         Output::Store { id, .. } => Input::Response(id, Response::Read(Some(View::default()))),
//!         _ => continue,
//!     };
//!     next.extend(node.step(Time(1_000), result));
//! }
//!
//! // It therefore tries to claim the bootstrap, and is not a primary yet.
//! assert!(matches!(next[..], [Output::Store { request: Request::Transact(_), .. }]));
//! assert!(!node.status(Time(1_000)).is_primary);
//! ```
//!
//! # Why it is safe
//!
//! 1. **One leader per epoch.** A member becomes leader by a compare-and-swap on the store's lease record. Each election takes a
//!    new epoch, which is also the new PostgreSQL timeline.
//! 2. **One writer.** A heartbeat extends the [lease] from the time it was sent. Candidates wait a full TTL from the time they saw
//!    it, so the leader's deadline comes first. A separate guard process kills PostgreSQL before that deadline, even if the agent
//!    hangs, and PostgreSQL only becomes writable under an armed guard.
//! 3. **No acknowledged commit is lost in synchronous mode.** A candidate needs WAL seals from enough standbys that one of them has
//!    each acknowledged commit, and it must have the most WAL among them ([`policy::quorum`]). Sealed standbys acknowledge nothing
//!    more, so such an [election] is safe even before the lease expires.
//! 4. **Histories never mix.** A standby follows a leader only if its [lineage] is an ancestor of the leader's. Otherwise it is
//!    rewound, or quarantined and re-cloned.
//!
//! This assumes a linearizable store, clock rates within [`Config::drift`], and a kill that takes at most
//! [`Config::stop_budget`]. An unreachable store or a lost message can stop progress but cannot break these guarantees.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

// Each layer imports only the layers after it.
mod exports;

#[cfg(feature = "serde")]
pub mod journal;

pub mod guard;

pub mod policy;

mod node;

mod machine;

mod steps;

mod action;

mod query;

mod state;

mod rules;

mod protocol;

mod types;

#[cfg(test)]
mod models;

pub use exports::*;
