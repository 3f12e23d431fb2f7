//! Opens and checks the local addresses of a proxy.

use anyhow::Context as _;
use primacy_member::settings::{Address, ProxyPorts};
use std::net::{TcpListener, UdpSocket};

/// # Errors
/// If `proxy.source_address` cannot be used.
pub fn check_source(ports: &ProxyPorts) -> anyhow::Result<()> {
    let Some(source) = ports.limits.source_address else { return Ok(()) };
    let bound = UdpSocket::bind((source, 0)).map(drop);
    bound.with_context(|| {
        format!("proxy.source_address: cannot use {source}; add it to an interface of this host")
    })
}

/// Opens the listening socket for the setting `proxy.KEY`.
///
/// # Errors
/// Names the address and the key.
pub async fn bind(key: &str, address: &Address) -> anyhow::Result<TcpListener> {
    let listener = tokio::net::TcpListener::bind(address.to_string()).await;
    let listener = listener.and_then(tokio::net::TcpListener::into_std);
    listener.with_context(|| format!("could not listen on {address} (proxy.{key})"))
}
