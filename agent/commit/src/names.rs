//! The names that the library and the agent share.

use core::ffi::CStr;

/// The parameter that the library defines. Its row in `pg_settings` shows that the library is active.
pub const ENFORCE_PARAMETER: &CStr = c"primacy.enforce_synchronous_commit";

/// With this environment variable, the library prints [`CHECK_ANSWER`] if the program has all the symbols that it needs.
pub const CHECK_VARIABLE: &CStr = c"PRIMACY_CHECK_COMMIT_LIBRARY";

/// See [`CHECK_VARIABLE`].
pub const CHECK_ANSWER: &str = "the commit library is loaded\n";
