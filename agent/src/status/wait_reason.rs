pub use crate::instance::missing::waits as wait_reason;
