//! PgBouncer under `primacy.pgbouncer`, and that of `primacy proxy`.

pub(crate) mod control;
pub(super) mod managed;
