//! When a scheduled switchover, restart or end of a pause is due.
