//! Deprecated names from earlier releases.

use crate::ports::{ARM_TIMEOUT, OPERATION_GRACE};
use primacy_core::Span;

#[doc(hidden)]
#[deprecated(note = "renamed to `ExternalIo`")]
pub use crate::ports::ExternalIo as Outside;

#[doc(hidden)]
#[deprecated(note = "renamed to `ARM_TIMEOUT`")]
pub const ARM_PATIENCE: Span = ARM_TIMEOUT;

#[doc(hidden)]
#[deprecated(note = "renamed to `OPERATION_GRACE`")]
pub const ORDER_GRACE: Span = OPERATION_GRACE;
