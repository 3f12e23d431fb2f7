//! The rules of the protocol, one node at a time.
//!
//! Each test gives a node what it learns, and looks at what it asks for. Read them by topic:
//!
//! | rule | file |
//! |---|---|
//! | who makes the first data directory, and the first reign | `first_reign` |
//! | how a lease is kept, and when it ends | `beats` |
//! | what is done under which fence | `guard` |
//! | when a primary that does nothing any more is given up | `health` |
//! | which members count as a successor | `successor` |
//! | what a member without room for more does | `room` |
//! | who may stand for election, from when, and who goes first | `election` |
//! | when a holder that has gone silent is replaced before its lease lapses | `suspicion` |
//! | when a holder goes on without the store | `failsafe` |
//! | how a reign is taken | `claims` |
//! | how a standby becomes writable, and stays so | `promotion` |
//! | who may be elected next | `rule` |
//! | which members are chosen to acknowledge commits | `chosen` |
//! | how a primary is moved | `switchover` |
//! | when an operator lets a member lead that may lack commits | `failover` |
//! | how a member stops | `stopping` |
//! | whose WAL is taken, and what is done with a copy that doesn't fit | `copies` |
//! | how a copy that has left the elected history comes back to it | `rewind` |
//! | when a copy is given up because an operator wants a new one | `reinit` |
//! | what a pause keeps a member from | `pause` |
//! | how a store that was lost is made anew | `rebuild` |
//! | what a new agent goes on with | `restart` |
//! | what a node knows of the store, and when it believes that the store went back | `store` |
//! | what PostgreSQL is ordered, by when, and what is durable before | `orders` |
//! | when a node wants to be woken | `deadlines` |
//! | what is only meaningful relative to something else | `touch` |
//! | the sentences people read | `words` |

mod host;

mod beats;
mod chosen;
mod claims;
mod copies;
mod deadlines;
mod durability;
mod election;
mod failover;
mod failsafe;
mod first_reign;
mod guard;
mod health;
mod orders;
mod pause;
mod promotion;
mod rebuild;
mod reinit;
mod restart;
mod rewind;
mod room;
mod rule;
mod stopping;
mod store;
mod successor;
mod suspicion;
mod switchover;
mod touch;
mod wanted_restart;
mod words;
