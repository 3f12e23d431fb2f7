//! Whether a member may use the data directory that it has linked for a major upgrade.

/// What a member has found out about its new data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewDirectory {
    /// The latest checkpoint of its old directory is the primary's shutdown checkpoint.
    pub is_at_checkpoint: bool,
    /// It has every fork and segment with its old size, and all pages that the primary has logged.
    pub has_all_files: bool,
    /// The member's pages have checksums.
    pub has_checksums: bool,
    /// The new control file, which is the primary's, makes PostgreSQL verify checksums.
    pub needs_checksums: bool,
}

/// Why a member must not install its new data directory. A standby is cloned instead, and on the primary the
/// upgrade is aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Its files may lack commits.
    Checkpoint,
    /// A file is missing or too short.
    Files,
    /// PostgreSQL would reject its pages.
    Checksums,
}

impl NewDirectory {
    /// The first defect; `None` if the member reports the directory as [linked](super::Report::Linked).
    pub fn defect(&self) -> Option<Defect> {
        if !self.is_at_checkpoint {
            return Some(Defect::Checkpoint);
        }
        if !self.has_all_files {
            return Some(Defect::Files);
        }
        if self.needs_checksums && !self.has_checksums {
            return Some(Defect::Checksums);
        }
        None
    }
}
