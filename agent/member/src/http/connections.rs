//! Bounds the file descriptors and the memory that the REST API's connections use.
//!
//! Idle and slow connections are kept in large numbers, because clients that are disconnected return at once and then
//! displace health checks. Only a connection that has transferred much can have large buffers, so those have a lower limit.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// The bytes in both directions from which a connection counts as large. A health check with TLS needs about a quarter.
const LARGE_BYTES: usize = 16 << 10;

/// The limit on large connections.
const LARGE_MAX: usize = 256;

/// The open connections of one server.
pub(super) struct Connections {
    all: Table,
    large: Table,
}

impl Connections {
    pub(super) fn new(max: usize) -> Connections {
        Connections { all: Table::new(max), large: Table::new(LARGE_MAX) }
    }

    /// Counts `stream`. The caller must drop the connection when the second value is notified.
    pub(super) fn admit(&self, stream: TcpStream, client: IpAddr) -> (Connection, Arc<Notify>) {
        let evicted = Arc::new(Notify::new());
        let entry = self.all.insert(client, evicted.clone());
        let large = self.large.clone();
        (Connection { stream, bytes: 0, entry, large, large_entry: None }, evicted)
    }
}

/// A stream that counts towards the limits until it is dropped.
pub(super) struct Connection {
    pub stream: TcpStream,
    bytes: usize,
    entry: Entry,
    large: Table,
    large_entry: Option<Entry>,
}

impl Connection {
    pub(super) fn client(&self) -> IpAddr {
        self.entry.client
    }

    fn count(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes >= LARGE_BYTES && self.large_entry.is_none() {
            self.large_entry = Some(self.large.insert(self.entry.client, self.entry.evicted.clone()));
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.count(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // Bytes that the kernel does not take stay in the sender's buffer, so they count too.
        self.count(bytes.len());
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A bounded set of connections. When it is full, the client address with the most connections loses its oldest.
#[derive(Clone)]
struct Table(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    room: usize,
    last_number: u64,
    by_client: BTreeMap<IpAddr, BTreeMap<u64, Arc<Notify>>>,
}

struct Entry {
    table: Table,
    client: IpAddr,
    number: u64,
    evicted: Arc<Notify>,
}

impl Table {
    fn new(max: usize) -> Table {
        Table(Arc::new(Mutex::new(Entries { room: max.max(1), ..Entries::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, client: IpAddr, evicted: Arc<Notify>) -> Entry {
        let mut entries = self.lock();
        if entries.room == 0 {
            entries.evict();
        }
        entries.room -= 1;
        entries.last_number += 1;
        let number = entries.last_number;
        entries.by_client.entry(client).or_default().insert(number, evicted.clone());
        Entry { table: self.clone(), client, number, evicted }
    }
}

impl Entries {
    fn evict(&mut self) {
        let oldest = self.by_client.iter().filter_map(|(client, open)| {
            Some((std::cmp::Reverse(open.len()), *open.keys().next()?, *client))
        });
        if let Some(evicted) = oldest.min().and_then(|(_, number, client)| self.remove(client, number)) {
            evicted.notify_one();
        }
    }

    fn remove(&mut self, client: IpAddr, number: u64) -> Option<Arc<Notify>> {
        let open = self.by_client.get_mut(&client)?;
        let removed = open.remove(&number)?;
        if open.is_empty() {
            self.by_client.remove(&client);
        }
        self.room += 1;
        Some(removed)
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.table.lock().remove(self.client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_client_loses_its_oldest_connection() {
        let table = Table::new(3);
        let open = [1, 2, 2, 2, 3].map(|host| table.insert([10, 0, 0, host].into(), Arc::default()));
        let evicted = open.each_ref().map(|entry| std::pin::pin!(entry.evicted.notified()).enable());
        assert_eq!(evicted, [false, true, true, false, false]);
        drop(open);
        let entries = table.lock();
        assert_eq!((entries.room, entries.by_client.len()), (3, 0));
    }
}
