//! Fuzzes pgBackRest's description of a repository, and the choice of a backup from it.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_features::fuzz_targets::backup_catalog);
