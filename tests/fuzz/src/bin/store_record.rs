//! Fuzzes the keys and values of the store.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_fuzz::store_record);
