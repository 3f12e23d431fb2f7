//! Deprecated aliases for exported items that were renamed.

use crate::scenario::Scenario;

#[doc(hidden)]
pub use crate::scenario::RejoinMethod as Way;

impl Scenario {
    #[doc(hidden)]
    #[deprecated(note = "use `with_trace`")]
    pub fn with_told(text: &str, trace: &str) -> String {
        Scenario::with_trace(text, trace)
    }
}
