//! Gives all requests one type, so that the code for timeouts, logins and rotation is compiled once.

use std::any::Any;
use std::future::Future;
use std::pin::Pin;

use tonic::Status;

use crate::login::Link;

pub(super) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The response to any request.
pub(super) type Response = Box<dyn Any + Send>;

/// Sends a request over a link. It is called again for each try.
pub(super) type Call<'a> = Box<dyn Fn(Link) -> BoxFuture<'a, Result<Response, Status>> + Send + Sync + 'a>;

pub(super) fn erase<'a, T, F>(call: impl Fn(Link) -> F + Send + Sync + 'a) -> Call<'a>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'a,
{
    Box::new(move |link| {
        let response = call(link);
        Box::pin(async move { Ok(Box::new(response.await?) as Response) })
    })
}

/// The response to a call that was [erased](erase) with the same `T`.
pub(super) fn restore<T: 'static>(response: Response) -> T {
    *response.downcast().expect("the call returns a T")
}
