//! Choosing the member that a new standby is cloned from.
