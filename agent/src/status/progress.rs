pub use crate::instance::progress::ProgressReport;
