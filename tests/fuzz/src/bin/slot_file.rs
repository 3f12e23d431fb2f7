//! Fuzzes the state files of replication slots.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_postgres::fuzz_targets::slot_file);
