//! The check of the fuzz target `startup_packet`.

use crate::wire::{Answer, answer, packet};

/// Parses the input as a client's and as a server's first bytes. The result must not depend on how TCP divides them.
pub fn startup_packet(bytes: &[u8]) {
    let whole = packet(bytes);
    let start = &bytes[..bytes.len() / 2];
    assert!(packet(start) == Ok(None) || packet(start) == whole);
    if let Ok(Some((_, length))) = whole {
        assert_eq!((packet(&bytes[..length - 1]), packet(&bytes[..length])), (Ok(None), whole));
    }
    assert!(answer(start) == Answer::Incomplete || answer(start) == answer(bytes));
}

#[test]
fn check_holds_for_valid_packets() {
    startup_packet(&crate::wire::SSL_REQUEST);
    startup_packet(&crate::wire::error_response(crate::wire::CANNOT_CONNECT_NOW, "starting"));
}
