//! Former names of exported items, kept for existing callers. Each module re-exports its own.

#![allow(missing_docs)]

use crate::client::{Client, Error, Location};
use crate::kill::Instance;
use crate::proc::Proc;
use crate::watchdog::WatchdogConfig;
use crate::wire::{Request, RequestLine, Status};

// A type alias would not let callers import an enum's variants.
pub use crate::wire::{GuardLine as Say, KillReason as Why, Notification as News};

#[doc(hidden)]
#[deprecated(note = "renamed to `RequestLine`")]
pub type Ask = RequestLine;

#[doc(hidden)]
#[deprecated(note = "renamed to `Location`")]
pub type Place = Location;

#[doc(hidden)]
#[deprecated(note = "renamed to `WatchdogConfig`")]
pub type Wish = WatchdogConfig;

#[doc(hidden)]
impl Client {
    #[deprecated(note = "renamed to `request`")]
    pub async fn ask(&self, request: Request, by: tokio::time::Instant) -> Result<Status, Error> {
        self.request(request, by).await
    }
}

#[doc(hidden)]
impl Instance {
    #[deprecated(note = "renamed to `with_own_descendants`")]
    #[must_use]
    pub fn below_me(self) -> Instance {
        self.with_own_descendants()
    }
}

#[doc(hidden)]
impl Proc {
    #[deprecated(note = "renamed to `pids`")]
    pub fn numbers(&self) -> std::io::Result<Vec<i32>> {
        self.pids()
    }
}

#[doc(hidden)]
impl WatchdogConfig {
    #[deprecated(note = "renamed to `probe`")]
    pub fn try_out(&self) -> Result<(), String> {
        self.probe()
    }
}
