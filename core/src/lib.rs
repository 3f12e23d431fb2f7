//! The deciding state machine of Primacy.
//!
//! [`Node`] decides what one member of a cluster does. It has no clock, does no I/O and draws nothing at random:
//! [`Node::handle`] takes the time and an [`Input`] and returns the [`Effect`]s to carry out; every effect that can be
//! answered has an [`OpId`], and its answer is an input again. The same code runs in the agent, in the simulator and
//! in the model checker.
//!
//! Where to read on:
//!
//! | question | module |
//! |---|---|
//! | what can a node learn, what can it ask for? | [`input`], [`effect`], [`store`], [`instance`] |
//! | until when may PostgreSQL be writable? | [`lease`] |
//! | who may stand for election, and from when? | [`election`] |
//! | is a copy of the data part of the elected history? | [`lineage`] |
//! | what does a node do in each role? | [`role`] |
//! | what does a pause do? | [`pause`] |
//! | why was something done? | [`event`] |

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod archive;
mod asking;
mod config;
mod durability;
pub mod effect;
pub mod election;
pub mod event;
mod failsafe;
mod health;
mod ids;
pub mod input;
pub mod instance;
#[cfg(feature = "serde")]
pub mod journal;
pub mod lease;
pub mod lineage;
mod node;
mod obstacle;
mod orders;
pub mod pause;
pub mod policy;
pub mod quorum;
pub mod rebuild;
pub mod rejoin;
mod requests;
mod restart;
pub mod role;
pub mod signals;
pub mod store;
pub mod successor;
mod suspicion;
mod time;
pub mod touch;

pub use config::{Config, ConfigError};
pub use effect::Effect;
pub use event::Event;
pub use failsafe::{FailsafeGrant, FailsafeRequest};
pub use ids::{
    DataDirId, Epoch, Incarnation, Lsn, MachineId, Name, Nonce, OpId, Position, RequestId, Revision, SystemId,
};
pub use input::{Command, Guard, Input, ProbeResult};
pub use node::{Node, Timer};
pub use obstacle::Obstacle;
pub use role::Role;
pub use suspicion::ProbeTarget;
pub use time::{Span, Time};
