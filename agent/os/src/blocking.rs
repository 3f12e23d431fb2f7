//! Runs blocking work on tokio's threads.
//!
//! tokio compiles several kilobytes of task code for each type of closure. Here all closures become one type.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::task::{JoinError, JoinHandle};

type AnyResult = Box<dyn Any + Send>;

/// The result of [`spawn_blocking`]. The work continues if this is dropped.
#[derive(Debug)]
pub struct Blocking<T> {
    task: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

/// Starts `work` on another thread, as [`tokio::task::spawn_blocking`] does.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking { task: start(Box::new(|| Box::new(work()))), result: PhantomData }
}

fn start(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = Pin::new(&mut self.task).poll(context);
        polled.map_ok(|result| *result.downcast().expect("the work returns a T"))
    }
}

#[cfg(test)]
mod tests {
    use super::spawn_blocking;

    #[tokio::test]
    async fn returns_the_result_or_the_panic() {
        assert_eq!(spawn_blocking(|| "done").await.expect("no panic"), "done");
        assert!(spawn_blocking::<()>(|| panic!("a bug")).await.expect_err("a panic").is_panic());
    }

    #[tokio::test]
    async fn work_runs_without_being_awaited() {
        let (sender, receiver) = std::sync::mpsc::channel();
        drop(spawn_blocking(move || sender.send(())));
        assert_eq!(receiver.recv(), Ok(()));
    }
}
