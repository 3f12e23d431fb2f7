pub use crate::instance::archive::Status as ArchiveStatus;
