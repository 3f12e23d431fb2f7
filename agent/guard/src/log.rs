//! The guard's log. It goes to stderr, which is a file in the run directory.
//!
//! Hung storage must not block the guard, least of all when it has to kill PostgreSQL. A separate thread
//! therefore does the writing, and the guard waits for that thread only when it exits. If the queue
//! overflows, the number of dropped lines is logged.

use rustix::io::fcntl_dupfd_cloexec;
use rustix::stdio::dup2_stderr;
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::mem;
use std::os::fd::{AsRawFd, RawFd};
use std::panic;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The maximum number of queued lines.
const LINES_MAX: usize = 64;
/// How long a panic waits for its message to be written. Short, because PostgreSQL is killed only once the
/// guard has exited.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

static LOG: Log = Log::new();
/// The log file, once it has been moved away from stderr.
static FILE: OnceLock<File> = OnceLock::new();

/// Logs a message. Write errors are ignored, because the guard must keep running without a log.
pub(crate) fn emit(message: &str) {
    LOG.push(format!("guard: {message}\n"));
}

/// The current time in UTC, in the format of the agent's log.
pub(crate) fn timestamp() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut days = now.as_secs() / 86_400;
    let seconds = now.as_secs() % 86_400;
    // The C library would read the time zone file, and storage may hang.
    let mut year = 1970;
    let mut month = 1;
    loop {
        let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let length = [31, 28 + u64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month - 1];
        if days < length {
            break;
        }
        days -= length;
        year += month / 12;
        month = month % 12 + 1;
    }
    let day = days + 1;
    let hour = seconds / 3_600;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", now.subsec_millis())
}

/// Starts the writer thread. After this, logging never blocks on the file. Lines about kills are also appended to
/// `server_log`, because a killed server cannot log why it ended.
pub(crate) fn start(server_log: PathBuf) {
    // The guard's memory is locked, so the thread's stack is kept small.
    let thread = thread::Builder::new().name("log".to_owned()).stack_size(64 << 10);
    let file = own_stderr().map(|file| FILE.get_or_init(|| file));
    let write = move |line: &str| {
        match file {
            Ok(mut file) => drop(file.write_all(line.as_bytes())),
            Err(_) => write(line),
        }
        if ["guard: fencing:", "guard: killed"].iter().any(|start| line.starts_with(start)) {
            drop(
                OpenOptions::new()
                    .append(true)
                    .open(&server_log)
                    .and_then(|mut log| log.write_all(line.as_bytes())),
            );
        }
    };
    if let Err(reason) = thread.spawn(|| LOG.run(write)) {
        emit(&format!("could not start the log thread; no further messages will be logged: {reason}"));
    }
    let mut queue = LOG.queue();
    queue.lines.reserve(LINES_MAX);
    queue.started = true;
    drop(queue);
    panic::set_hook(Box::new(|reason| {
        emit(&reason.to_string());
        flush(PANIC_FLUSH_TIMEOUT);
    }));
}

/// Waits up to `timeout` for all queued lines to be written.
pub(crate) fn flush(timeout: Duration) {
    LOG.flush(timeout);
}

/// The log file's descriptor, for the guard's next program.
pub(crate) fn descriptor() -> Option<RawFd> {
    FILE.get().map(AsRawFd::as_raw_fd)
}

/// Moves the log file to a private descriptor and points stderr at `/dev/null`.
///
/// The Rust runtime writes to stderr before it aborts on allocation failure, and that write must not block on
/// hung storage.
fn own_stderr() -> io::Result<File> {
    let file = fcntl_dupfd_cloexec(io::stderr(), 0)?;
    dup2_stderr(OpenOptions::new().write(true).open("/dev/null")?)?;
    Ok(File::from(file))
}

fn write(line: &str) {
    let _ = std::io::stderr().write_all(line.as_bytes());
}

struct Log {
    queue: Mutex<Queue>,
    changed: Condvar,
}

struct Queue {
    /// Whether the writer thread has been started. Until then, callers write directly.
    started: bool,
    lines: VecDeque<String>,
    /// The number of lines dropped after the queued ones because the queue was full.
    dropped: usize,
    /// Whether the thread is writing a line at the moment.
    writing: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0
    }
}

impl Log {
    const fn new() -> Log {
        let queue = Queue { started: false, lines: VecDeque::new(), dropped: 0, writing: false };
        Log { queue: Mutex::new(queue), changed: Condvar::new() }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: String) {
        let mut queue = self.queue();
        if !queue.started {
            drop(queue);
            return write(&line);
        }
        if queue.dropped == 0 && queue.lines.len() < LINES_MAX {
            queue.lines.push_back(line);
        } else {
            queue.dropped += 1;
        }
        self.changed.notify_all();
    }

    /// The writer thread's loop. Each write may block indefinitely.
    fn run(&self, mut write: impl FnMut(&str)) {
        loop {
            let waited = self.changed.wait_while(self.queue(), |queue| queue.is_empty());
            let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
            let line = queue.lines.pop_front();
            let line = line.unwrap_or_else(|| {
                format!(
                    "guard: dropped {} log lines because the log file was not keeping up\n",
                    mem::take(&mut queue.dropped)
                )
            });
            queue.writing = true;
            drop(queue);
            write(&line);
            self.queue().writing = false;
            self.changed.notify_all();
        }
    }

    fn flush(&self, timeout: Duration) {
        let behind = |queue: &mut Queue| queue.writing || !queue.is_empty();
        drop(self.changed.wait_timeout_while(self.queue(), timeout, behind));
    }
}

#[cfg(test)]
mod tests {
    use super::{LINES_MAX, Log};
    use std::sync::mpsc::channel;
    use std::thread;
    use std::time::Duration;

    #[test]
    fn reports_lines_dropped_while_storage_hangs() {
        static LOG: Log = Log::new();
        let (writes, written) = channel();
        let (answers, storage) = channel::<()>();
        thread::spawn(move || {
            LOG.run(|line| {
                // Blocks like hung storage until the sender is dropped.
                let _ = storage.recv();
                writes.send(line.to_owned()).unwrap();
            });
        });
        LOG.queue().started = true;
        LOG.push("0".to_owned());
        while !LOG.queue().writing {
            thread::yield_now();
        }
        (1..LINES_MAX + 3).for_each(|number| LOG.push(number.to_string()));
        LOG.flush(Duration::from_millis(1));
        assert!(written.try_recv().is_err());
        drop(answers);
        LOG.flush(Duration::from_secs(20));
        let mut expected: Vec<String> = (0..=LINES_MAX).map(|number| number.to_string()).collect();
        expected.push("guard: dropped 2 log lines because the log file was not keeping up\n".to_owned());
        assert_eq!(written.try_iter().collect::<Vec<_>>(), expected);
    }
}
