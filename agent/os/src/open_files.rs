//! An HTTP port's share of the limit on open files.

use rustix::process::{Resource, getrlimit};
use std::sync::LazyLock;

/// The number of connections that an HTTP port keeps open. The value stays the same when the proxy raises the limit.
pub fn for_http_port() -> usize {
    static SHARE: LazyLock<u64> =
        LazyLock::new(|| getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 3);
    (*SHARE).clamp(256, 8192) as usize
}
