//! The error type of this crate.

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The deadline passed. The operation may still take effect.
    #[error("{0}: timed out")]
    TimedOut(&'static str),
    /// The operation made no progress for the stall timeout. It may still take effect.
    #[error("{0}: stalled without progress")]
    Stalled(&'static str),
    /// A file could not be read or written.
    #[error("{what}: {why}")]
    Io {
        /// The failed action, as a verb and an object.
        what: String,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// An external program failed.
    #[error("{program} failed: {words}")]
    Program {
        /// The program's name.
        program: &'static str,
        /// The end of its standard error, or its exit status.
        words: String,
    },
    /// A statement failed, or no connection could be made.
    #[error("{what}: {why}")]
    Sql {
        /// The failed action, as a verb and an object.
        what: &'static str,
        /// The message of the server or the driver.
        why: String,
        /// The SQLSTATE, if the server sent one.
        state: Option<String>,
    },
    /// The [`Runner`](crate::Runner) failed or is unavailable.
    #[error("{what}: {why}")]
    Runner {
        /// The failed action, as a verb and an object.
        what: &'static str,
        /// The runner's message.
        why: String,
    },
    /// The instance or its source is not in the state that the operation requires.
    #[error("{0}")]
    Unfit(String),
    /// Crash recovery before a rewind failed. Nothing else was changed, and the rewind can be retried.
    #[error("recovery before a rewind failed: {0}")]
    Unrecovered(String),
    /// The data directory cannot be rewound, now or later, and must be re-cloned. It may have been left
    /// unusable.
    #[error("cannot rewind the data directory: {0}")]
    Unrewindable(String),
}

impl Error {
    /// Whether the server is not accepting connections yet (`cannot_connect_now`).
    pub fn is_starting(&self) -> bool {
        matches!(self, Error::Sql { state: Some(state), .. } if state == "57P03")
    }

    /// Whether the server has no free connection slot (`too_many_connections`).
    pub fn is_too_many_connections(&self) -> bool {
        matches!(self, Error::Sql { state: Some(state), .. } if state == "53300")
    }

    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Error {
        let what = what.into();
        move |why| Error::Io { what, why }
    }

    pub(crate) fn runner(what: &'static str) -> impl FnOnce(String) -> Error {
        move |why| Error::Runner { what, why }
    }
}

impl From<primacy_os::files::Error> for Error {
    fn from(error: primacy_os::files::Error) -> Error {
        Error::Io { what: error.what, why: error.why }
    }
}
