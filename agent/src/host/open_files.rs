//! The REST API's share of the limit on open files.

use rustix::process::{Resource, getrlimit};
use std::sync::LazyLock;

/// The number of connections that the REST API keeps open. The value stays the same when the proxy raises the limit.
pub fn for_rest_api() -> usize {
    static SHARE: LazyLock<u64> =
        LazyLock::new(|| getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 3);
    (*SHARE).clamp(256, 8192) as usize
}
