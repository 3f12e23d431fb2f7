//! Builders of acknowledgements for unit tests.

use crate::client::{Ack, Writer};
use crate::network::Host;
use crate::system::time::Timestamp;

/// An acknowledgement at `millis`, for an insert sent one millisecond earlier.
pub(super) fn ack(writer: Writer, host: u8, timeline: u32, millis: i64) -> Ack {
    let acked = Timestamp(millis * 1_000);
    let (host, sent) = (Host(host), Timestamp(acked.0 - 1_000));
    Ack { id: millis, writer, host, timeline, position: millis as u64, sent, acked }
}

/// One acknowledgement every 25 ms over a range of milliseconds.
pub(super) fn acks(writer: Writer, host: u8, timeline: u32, millis: std::ops::Range<i64>) -> Vec<Ack> {
    millis.step_by(25).map(|at| ack(writer, host, timeline, at)).collect()
}
