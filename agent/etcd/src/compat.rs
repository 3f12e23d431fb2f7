//! Former names of exported items, kept for existing callers.

use crate::{Client, Instant};

#[doc(hidden)]
impl Client {
    #[deprecated(note = "renamed to `return_to_first_endpoint`")]
    pub async fn go_home(&self, deadline: Instant) {
        self.return_to_first_endpoint(deadline).await;
    }
}
