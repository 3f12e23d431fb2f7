//! Fuzzes join tokens.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_fuzz::join_token);
