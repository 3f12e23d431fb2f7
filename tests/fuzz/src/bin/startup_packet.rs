//! Fuzzes the packets that the proxy reads before authentication.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_forwarder::fuzz::startup_packet);
