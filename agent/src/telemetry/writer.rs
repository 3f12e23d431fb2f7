//! Writes lines on a separate thread. A full pipe or a hung disk must not delay the agent's main loop, which
//! renews the lease, so lines are dropped instead.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// The capacity of the queue, in lines.
const QUEUE_LINES_MAX: usize = 4_096;

/// A queue of lines for one destination. Clones share the queue.
#[derive(Clone)]
pub struct NonBlockingWriter {
    lines: SyncSender<Vec<u8>>,
    dropped: Arc<AtomicU64>,
    written: Arc<AtomicU64>,
    sent: Arc<AtomicU64>,
}

impl NonBlockingWriter {
    /// Writes lines to `sink` on a thread of its own.
    pub fn new(name: &str, sink: impl Write + Send + 'static) -> std::io::Result<NonBlockingWriter> {
        let (lines, queue) = sync_channel(QUEUE_LINES_MAX);
        let (written, dropped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let counters = (written.clone(), dropped.clone());
        std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(64 << 10)
            .spawn(move || write_queue(&queue, sink, &counters.0, &counters.1))?;
        Ok(NonBlockingWriter { lines, dropped, written, sent: Arc::default() })
    }

    /// Queues a line, or drops it if the queue is full.
    pub fn send(&self, line: Vec<u8>) {
        match self.lines.try_send(line) {
            Ok(()) => self.sent.fetch_add(1, Ordering::Relaxed),
            Err(_) => self.dropped.fetch_add(1, Ordering::Relaxed),
        };
    }

    /// The number of lines lost so far to a full queue or a write error.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Waits up to `timeout` until all queued lines have been written.
    pub fn flush(&self, timeout: Duration) {
        let end = Instant::now() + timeout;
        let behind = || self.written.load(Ordering::Acquire) < self.sent.load(Ordering::Relaxed);
        while behind() && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

fn write_queue(queue: &Receiver<Vec<u8>>, mut sink: impl Write, written: &AtomicU64, dropped: &AtomicU64) {
    while let Ok(line) = queue.recv() {
        if sink.write_all(&line).and_then(|()| sink.flush()).is_err() {
            dropped.fetch_add(1, Ordering::Relaxed);
        }
        written.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_lines_lost_to_full_disk() {
        let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux");
        let writer = NonBlockingWriter::new("test", full).unwrap();
        writer.send(b"a line\n".to_vec());
        writer.flush(Duration::from_secs(20));
        assert_eq!(writer.dropped(), 1);
    }
}
