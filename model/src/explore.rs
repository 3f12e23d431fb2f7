//! Serves a world in stateright's Explorer, to step through it in a browser.

use crate::adapter::Adapter;
use crate::limits::Limits;
use crate::outcome::Search;
use crate::worlds::WorldSpec;
use anyhow::Context;
use stateright::Model;
use std::net::{Ipv4Addr, TcpListener};

/// Serves a world on this loopback port until the process is terminated.
///
/// # Errors
/// The port is in use.
pub(crate) fn serve(spec: &'static WorldSpec, port: u16) -> anyhow::Result<()> {
    let address = (Ipv4Addr::LOCALHOST, port);
    // Bind once first: the Explorer would panic instead of returning an error.
    drop(TcpListener::bind(address).with_context(|| format!("listen on port {port}"))?);
    println!("serving world {} at http://{}:{port}", spec.name, address.0);
    // Silence panics: a failed assertion is shown as a state.
    std::panic::set_hook(Box::new(|_| {}));
    let search = Search { spec, threads: 1, limits: Limits::default(), liveness_interval: None };
    Adapter::for_explorer(search).checker().serve(address);
    Ok(())
}
