//! When the agent intervenes in a PostgreSQL instance or a running operation.
