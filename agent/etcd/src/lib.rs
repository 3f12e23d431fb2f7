//! A small etcd v3 client: transactions, linearizable reads, watches, leases, rotation of endpoints.
//!
//! Keys and values are plain bytes. The crate's focus is precise behavior under failure:
//!
//! - **One attempt per call.** A call makes one attempt on the current endpoint, and returns at its deadline or after
//!   [`Config::try_timeout`], whichever comes first, even if the member is frozen. Only [`Client::read`], which changes
//!   nothing, retries until its deadline.
//! - **Slow clusters.** A client created by [`Client::adaptive`] extends its timeouts while all members are slow. With
//!   [`Client::await_late_responses`] it also accepts a response after its timeout.
//! - **Rotation.** An attempt without a definitive response retires the connection: its watches end immediately with
//!   [`Notice::Lost`], and the next call uses the next endpoint. Otherwise the client keeps its endpoint.
//! - **One cluster.** A client pins a cluster ID before its first request, and verifies every new connection against
//!   it. A member of another cluster is treated as unreachable, and is never read, written or watched.
//! - **Classified errors.** [`Error`] says whether the request was not sent, was rejected, or may have been applied
//!   (now or later). When in doubt, the outcome is reported as unknown.
//! - **Authentication.** With [`Config::user`], every request carries an auth token. An expired token is renewed
//!   within the same attempt.
//! - **Administration.** [`Admin`] sends membership and maintenance requests to one chosen member.
//! - **Linearizable reads only.** There is no way to read a member's local, possibly stale, data.
//!
//! Dropping a call's future leaves the outcome of that call unknown. The crate needs a tokio runtime with I/O and
//! time enabled.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use primacy_etcd::{Client, Compare, Config, Instant, Op};
//! use std::time::Duration;
//!
//! let client = Client::new(Config::new(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]))?;
//! let deadline = Instant::now() + Duration::from_secs(1);
//! let lease = client.lease_grant(Duration::from_secs(10), None, deadline).await?;
//! let txn = client
//!     .txn(
//!         vec![Compare::absent("/leader")],
//!         vec![Op::put_with_lease("/leader", "a", lease.id)],
//!         vec![Op::get("/leader")],
//!         deadline,
//!     )
//!     .await?;
//! println!("leader: {}, revision {}", txn.succeeded, txn.header.revision);
//! # Ok(())
//! # }
//! ```

mod admin;
mod client;
mod coalesce;
mod compare;
mod config;
mod connect;
mod connection;
mod database;
mod endpoint;
mod error;
mod header;
mod identity;
mod keys;
mod kv;
mod lease;
mod login;
mod member;
mod op;
#[allow(unreachable_pub)]
mod proto;
mod raft_log;
mod timeouts;
mod txn;
mod watch;

pub use admin::{Admin, Alarm, AlarmKind, SnapshotStream};
pub use client::Client;
pub use compare::{Compare, Is};
pub use config::{Config, User};
pub use database::read_database;
pub use endpoint::{ConfigError, Endpoint};
pub use error::{Cause, Error};
pub use header::Header;
pub use keys::Keys;
pub use kv::{Deletion, KeyValue, Range};
pub use lease::{Lease, LeaseId, Renewal};
pub use member::{Member, Status};
pub use op::{Op, OpResult};
pub use raft_log::replays_v2_request;
pub use txn::Txn;
pub use watch::{Event, Events, Loss, Notice, Watch};

/// A gRPC status code.
pub use tonic::Code;

/// The type of all deadlines.
pub use tokio::time::Instant;
