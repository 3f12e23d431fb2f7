//! Fuzzes the messages of pgBackRest and `pg_waldump`.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_features::fuzz_targets::backup_output);
