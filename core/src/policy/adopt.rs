//! Importing an existing data directory into a cluster.
