//! Serves all sleeps of one async runtime with one kernel timer on `CLOCK_BOOTTIME`.
//!
//! A heartbeat starts and cancels several sleeps. The timer is set only when the runtime has nothing else to do, so most
//! of them need no system call.

use super::now;
use primacy_core::Time;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::unix::AsyncFd;
use tokio::runtime::{Handle, Id};

thread_local! {
    /// The queue of the runtime that last slept on this thread.
    static CURRENT: RefCell<Option<(Id, Weak<Mutex<Queue>>)>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct Queue {
    /// The pending sleeps, by their end and a serial number.
    sleeps: BTreeMap<(Time, u64), Waker>,
    serial: u64,
    /// The task that owns the kernel timer. It is woken when the earliest sleep changes.
    task: Option<Waker>,
}

impl Queue {
    fn earliest(&self) -> Option<(Time, u64)> {
        self.sleeps.first_key_value().map(|(key, _)| *key)
    }

    fn notify_if_earliest(&mut self, key: (Time, u64)) {
        if self.earliest() == Some(key)
            && let Some(task) = self.task.take()
        {
            task.wake();
        }
    }
}

fn lock(queue: &Mutex<Queue>) -> MutexGuard<'_, Queue> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A future that completes at a time.
pub(super) struct Sleep {
    queue: Arc<Mutex<Queue>>,
    key: (Time, u64),
}

impl Sleep {
    /// Fails if this is the runtime's first sleep and no kernel timer can be created.
    pub(super) fn until(time: Time) -> io::Result<Sleep> {
        let queue = current_queue()?;
        let serial = {
            let mut queue = lock(&queue);
            queue.serial += 1;
            queue.serial
        };
        Ok(Sleep { queue, key: (time, serial) })
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if now() >= self.key.0 {
            return Poll::Ready(());
        }
        let mut queue = lock(&self.queue);
        if let Some(waker) = queue.sleeps.get_mut(&self.key) {
            waker.clone_from(cx.waker());
        } else {
            queue.sleeps.insert(self.key, cx.waker().clone());
            queue.notify_if_earliest(self.key);
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let mut queue = lock(&self.queue);
        queue.notify_if_earliest(self.key);
        let waker = queue.sleeps.remove(&self.key);
        // Dropping a waker can drop its task, and with it another sleep.
        drop(queue);
        drop(waker);
    }
}

fn current_queue() -> io::Result<Arc<Mutex<Queue>>> {
    let runtime = Handle::current().id();
    let known = CURRENT.with_borrow(|current| current.as_ref().filter(|(id, _)| *id == runtime)?.1.upgrade());
    if let Some(queue) = known {
        return Ok(queue);
    }
    let fd = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
    // SAFETY: the descriptor is open, and owned by the `AsyncFd` from here on; nothing else closes or replaces it.
    let timer = unsafe { AsyncFd::register_with_interest(fd, tokio::io::Interest::READABLE) }?;
    let queue = Arc::default();
    CURRENT.set(Some((runtime, Arc::downgrade(&queue))));
    tokio::spawn(serve(timer, Arc::clone(&queue)));
    Ok(queue)
}

/// Wakes each sleep at its end. Ends only with the runtime.
async fn serve(timer: AsyncFd<OwnedFd>, queue: Arc<Mutex<Queue>>) -> io::Result<()> {
    let mut set_to = None;
    poll_fn(|cx| {
        loop {
            let (ended, next) = take_ended(&queue, cx.waker());
            ended.into_iter().for_each(Waker::wake);
            if std::mem::replace(&mut set_to, next) != next {
                set(timer.get_ref(), next);
            }
            // The descriptor need not be read: setting the timer clears its count of expirations.
            ready!(timer.poll_read_ready(cx))?.clear_ready();
        }
    })
    .await
}

/// Removes the sleeps that have ended, and returns their wakers and the end of the next one.
fn take_ended(queue: &Mutex<Queue>, task: &Waker) -> (Vec<Waker>, Option<Time>) {
    let mut queue = lock(queue);
    let mut ended = Vec::new();
    let now = now();
    queue.task = Some(task.clone());
    while let Some(sleep) = queue.sleeps.first_entry().filter(|sleep| sleep.key().0 <= now) {
        ended.push(sleep.remove());
    }
    (ended, queue.earliest().map(|(time, _)| time))
}

/// Sets the timer; `None` stops it.
fn set(timer: &OwnedFd, time: Option<Time>) {
    let micros = time.map_or(0, |time| time.0);
    let at = Timespec {
        tv_sec: (micros / 1_000_000).cast_signed(),
        tv_nsec: (micros % 1_000_000 * 1_000).cast_signed(),
    };
    let once = Itimerspec { it_interval: Timespec::default(), it_value: at };
    // This fails only for an invalid time or descriptor.
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once).expect("could not set the agent's timer");
}
