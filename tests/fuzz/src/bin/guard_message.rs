//! Fuzzes the messages between agent and guard.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_guard::fuzz::message);
