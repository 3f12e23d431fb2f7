//! Deprecated names of renamed items, kept so that existing callers compile.
//!
//! Enums are re-exported, which gives no deprecation warning, because variants cannot be imported through a type alias.

use crate::{Server, ServerStream};

#[doc(hidden)]
pub use crate::ServerVerification as Check;

#[doc(hidden)]
pub use crate::ClientAuth as Clients;

#[doc(hidden)]
#[deprecated(note = "use `has_client_certificate`")]
pub fn has_proved(stream: &ServerStream) -> bool {
    crate::has_client_certificate(stream)
}

impl Server {
    #[doc(hidden)]
    #[deprecated(note = "use `reload`")]
    pub fn renew(&self) {
        self.reload();
    }
}

#[doc(hidden)]
#[deprecated(note = "use `testing::self_signed_certificate`")]
pub mod trial {
    pub fn certificate(
        directory: &std::path::Path,
        name: &str,
        names: &[&str],
    ) -> std::io::Result<crate::Files> {
        crate::testing::self_signed_certificate(directory, name, names)
    }
}
