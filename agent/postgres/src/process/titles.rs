//! The postmaster's children, identified by their process titles.

use crate::{Error, Postgres, files};
use std::fs;
use std::path::Path;

/// In the title of the process that recovers.
pub(super) const STARTUP: &str = "startup";

impl Postgres {
    /// The process that recovers, and what it shows that it does.
    pub(crate) fn startup(&self) -> Option<(u32, String)> {
        let children = children(self.postmaster()?).ok()??;
        children.into_iter().find(|(_, title)| title.contains(STARTUP))
    }
}

/// Its children, and the titles PostgreSQL gives them. One that has ended meanwhile is none any more.
pub(super) fn children(parent: impl std::fmt::Display) -> Result<Option<Vec<(u32, String)>>, Error> {
    let numbers = files::read(Path::new(&format!("/proc/{parent}/task/{parent}/children")))?;
    let Some(numbers) = numbers else { return Ok(None) };
    let children = numbers.split_whitespace().filter_map(|number| {
        let title = fs::read(format!("/proc/{number}/cmdline")).ok()?;
        let title = String::from_utf8_lossy(&title).trim_end_matches(['\0', ' ']).to_owned();
        Some((number.parse().ok()?, title))
    });
    Ok(Some(children.collect()))
}
