//! Fuzzes the list of pages that a standby loads into its cache.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_features::fuzz_targets::page_list);
