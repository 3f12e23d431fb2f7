//! Fuzzes the log of a recovery from the archive.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_postgres::fuzz_targets::recovery_log);
