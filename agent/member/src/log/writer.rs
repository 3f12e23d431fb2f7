//! Writes lines on a separate thread. A full pipe or a hung disk must not delay the agent's main loop, which
//! renews the lease, so lines are dropped instead.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// The default capacity of the queue, in lines.
const QUEUE_LINES_MAX: u64 = 4_096;

/// A queue of lines for one destination. Clones share the queue.
#[derive(Clone)]
pub(crate) struct NonBlockingWriter {
    lines: Sender<Vec<u8>>,
    counters: Arc<Counters>,
}

/// Numbers of lines.
#[derive(Default)]
struct Counters {
    capacity: AtomicU64,
    sent: AtomicU64,
    written: AtomicU64,
    dropped: AtomicU64,
}

impl NonBlockingWriter {
    /// Writes lines to `sink` on a thread of its own.
    pub(crate) fn new(name: &str, sink: impl Write + Send + 'static) -> std::io::Result<NonBlockingWriter> {
        let (lines, queue) = channel();
        let counters = Arc::new(Counters { capacity: QUEUE_LINES_MAX.into(), ..Counters::default() });
        let shared = counters.clone();
        std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(64 << 10)
            .spawn(move || write_queue(&queue, sink, &shared.written, &shared.dropped))?;
        Ok(NonBlockingWriter { lines, counters })
    }

    /// Changes the capacity of the queue.
    pub(crate) fn set_capacity(&self, lines: usize) {
        self.counters.capacity.store(lines as u64, Ordering::Relaxed);
    }

    /// Queues a line, or drops it if the queue is full.
    pub(crate) fn send(&self, line: Vec<u8>) {
        let Counters { capacity, sent, dropped, .. } = &*self.counters;
        let is_queued = self.backlog() < capacity.load(Ordering::Relaxed) && self.lines.send(line).is_ok();
        if is_queued { sent } else { dropped }.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of lines lost so far to a full queue or a write error.
    pub(crate) fn dropped(&self) -> u64 {
        self.counters.dropped.load(Ordering::Relaxed)
    }

    /// Waits up to `timeout` until all queued lines have been written.
    pub(crate) fn flush(&self, timeout: Duration) {
        let end = Instant::now() + timeout;
        while self.backlog() > 0 && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn backlog(&self) -> u64 {
        let written = self.counters.written.load(Ordering::Acquire);
        self.counters.sent.load(Ordering::Relaxed).saturating_sub(written)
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
    fn drops_lines_beyond_the_capacity() {
        let (_reader, pipe) = std::io::pipe().expect("a pipe");
        let writer = NonBlockingWriter::new("test", pipe).unwrap();
        writer.set_capacity(2);
        // The first line does not fit into the pipe, so none is ever written.
        (0..5).for_each(|_| writer.send(vec![0; 2 << 20]));
        assert_eq!(writer.dropped(), 3);
    }

    #[test]
    fn counts_lines_lost_to_full_disk() {
        let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux");
        let writer = NonBlockingWriter::new("test", full).unwrap();
        writer.send(b"a line\n".to_vec());
        writer.flush(Duration::from_secs(20));
        assert_eq!(writer.dropped(), 1);
    }
}
