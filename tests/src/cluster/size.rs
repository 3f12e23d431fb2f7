//! The sizes at which the benchmarks run.

/// A set of defaults for the buffers, the data and the sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Size {
    /// 1 GB of shared buffers, and little data.
    Small,
    /// 3 GB of shared buffers with over 2 GB of data in them, and 200 sessions that have read from all over it.
    Production,
}

/// The number of sessions at production size.
pub(crate) const SESSIONS: u32 = 200;

/// The number of scattered pages that each of these sessions reads, as one does that has been in a pool for a while.
pub(crate) const TOUCHED_PAGES: u32 = 10_000;

impl Size {
    pub(crate) fn shared_buffers(self) -> &'static str {
        self.choose("1GB", "3GB")
    }

    pub(crate) fn choose<T>(self, small: T, production: T) -> T {
        if self == Size::Small { small } else { production }
    }
}
