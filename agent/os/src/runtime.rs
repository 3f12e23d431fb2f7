//! Runs asynchronous work on a runtime of its own, so that it cannot delay the event loop.
//!
//! A runtime or a thread that cannot be created is an error for the caller. When the work ends, its runtime does not wait for
//! blocking tasks, such as a name lookup or a read from hung storage.

use std::io;
use tokio::runtime::{Builder, Handle, Runtime};

/// A runtime that can also be dropped inside another one.
struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    fn new() -> io::Result<OwnRuntime> {
        Ok(OwnRuntime(Some(Builder::new_current_thread().enable_all().build()?)))
    }

    fn get(&self) -> &Runtime {
        self.0.as_ref().expect("only the destructor takes the runtime")
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs `work` on the calling thread, which must not belong to a runtime.
///
/// # Errors
/// If the runtime cannot be created.
pub fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(OwnRuntime::new()?.get().block_on(work))
}

/// Runs `work` on a new thread with this `name`, and returns that thread's runtime.
///
/// # Errors
/// If the runtime or the thread cannot be created. `work` has not begun then.
pub fn spawn_thread(name: &str, work: impl AsyncFnOnce() + Send + 'static) -> io::Result<Handle> {
    let runtime = OwnRuntime::new()?;
    let handle = runtime.get().handle().clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || runtime.get().block_on(work()))?;
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    #[test]
    fn a_blocked_task_does_not_keep_the_runtime() {
        let (release, released) = channel::<()>();
        let (end, ended) = channel();
        std::thread::spawn(move || {
            let work = async { drop(tokio::task::spawn_blocking(move || released.recv())) };
            end.send(block_on(work).is_ok())
        });
        assert_eq!(ended.recv_timeout(Duration::from_secs(20)), Ok(true));
        drop(release);
    }
}
