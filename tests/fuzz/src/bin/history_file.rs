//! Fuzzes timeline history files.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_postgres::fuzz_targets::history_file);
