//! Fuzzes the messages between a pooler and the leader.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_features::fuzz_targets::pooler_message);
