//! Name resolution that falls back on the last known addresses, because DNS may fail together with the leader or etcd.

use crate::config::Address;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long to wait for a lookup before using the cached addresses.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// The last known addresses of each host and port.
#[derive(Default)]
pub struct DnsCache(RefCell<BTreeMap<Address, Entry>>);

#[derive(Default)]
struct Entry {
    addresses: Vec<SocketAddr>,
    /// A lookup that exceeded its timeout. The next call waits for it instead of starting another one.
    pending: Option<JoinHandle<Vec<SocketAddr>>>,
}

impl DnsCache {
    /// Returns all addresses of a host and port; a server may listen on only one of them. The result is empty if the name
    /// has never been resolved.
    pub async fn resolve(&self, name: Option<Address>) -> Vec<SocketAddr> {
        let Some(name) = name else { return Vec::new() };
        let pending = self.0.borrow_mut().get_mut(&name).and_then(|entry| entry.pending.take());
        let mut pending = pending.unwrap_or_else(|| tokio::spawn(lookup(name.clone())));
        let result = timeout(LOOKUP_TIMEOUT, &mut pending).await;
        let mut entries = self.0.borrow_mut();
        let entry = entries.entry(name).or_default();
        match result {
            Ok(Ok(addresses)) if !addresses.is_empty() => entry.addresses = addresses,
            Ok(_) => {}
            Err(_) => entry.pending = Some(pending),
        }
        entry.addresses.clone()
    }
}

async fn lookup(name: Address) -> Vec<SocketAddr> {
    lookup_host((name.host, name.port)).await.into_iter().flatten().collect()
}
