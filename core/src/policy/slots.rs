//! Which members keep a replication slot.
