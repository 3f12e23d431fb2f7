//! A TCP proxy for PostgreSQL sessions.
