//! The adapter over a real PostgreSQL. One program, so that one test works while another waits.

mod absence;
mod access;
mod acks;
mod admission;
mod archive;
mod aside;
mod basics;
mod clone;
mod common;
mod defaults;
mod hooks;
mod loss;
mod progress;
mod rejoin;
mod reload;
mod replay;
mod rewind;
mod sessions;
mod slots;
mod sockets;
mod stop;
mod tablespaces;
mod tls;
mod update;
