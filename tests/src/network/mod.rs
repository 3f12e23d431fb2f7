//! The network of a lab: one namespace per host, joined by a user-space switch.
//!
//! Each host has a TUN device, so the switch sees plain IP packets and needs no ARP or address learning. It
//! reads a packet, gets a [`Verdict`] from the rules, and then delivers, delays or drops the packet. This
//! needs no kernel module except `tun`, and one mechanism handles direction, port and delay; kernel packet
//! filters would need one tool for partitions and another for delays.
//!
//! Namespaces and devices are anonymous. They are open files of the supervisor and disappear when it exits.

pub mod check;
mod hosts;
mod namespace;
mod packet;
mod rules;
mod switch;

pub use hosts::{CLIENT, Host, NODES, SPARES, SUBNET};
pub use namespace::{DEVICE, Namespace, enter};
pub use rules::{Action, Peer, Rule, Verdict, verdict};
pub use switch::Switch;
