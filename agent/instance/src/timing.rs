//! Timeouts and intervals that several components share.

use primacy_core::Span;
use primacy_member::host::clock::deadline;
use primacy_postgres::Instant;

/// The timeout of a probe, and of other short queries. A server that takes longer to answer is not healthy.
pub(crate) const PROBE_TIMEOUT: Span = Span::secs(3);

/// The interval between probes shortly after the instance has changed.
pub(crate) const FAST_PROBE_INTERVAL: Span = Span::millis(200);

/// The timeout of a step whose progress cannot be measured, within an operation that may take much longer.
pub(crate) const STEP_TIMEOUT: Span = Span::secs(60);

/// The pause between two attempts of a step that clients or an election may be waiting for.
pub(crate) const RETRY_INTERVAL: Span = Span::millis(30);

/// The interval between probes while a new primary waits for its first synchronous standby, which usually takes 100 ms.
pub(crate) const ADMISSION_PROBE_INTERVAL: Span = Span::millis(4);

/// The deadline of a short query that starts now.
pub(crate) fn probe_deadline() -> Instant {
    deadline(PROBE_TIMEOUT)
}
