//! Fuzzes the list of pages that a standby loads into its cache.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_service::fuzz_targets::page_list);
