//! Fuzzes the manifest that a standby receives in a major upgrade.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_postgres::fuzz_targets::upgrade_manifest);
