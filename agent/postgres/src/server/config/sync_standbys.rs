//! The value of `synchronous_standby_names`, and the configuration file that sets it.

use crate::error::Error;
use crate::names::{STANDBY_SIGNAL, SYNC_CONF};
use crate::settings::Settings;
use crate::util::files;
use crate::util::quoting::quoted;
use std::collections::BTreeSet;
use std::path::Path;

/// The parameters that the file sets in synchronous mode.
pub(crate) const SYNC_PARAMETERS: [&str; 2] = ["synchronous_standby_names", "restart_after_crash"];

/// A standby name that never connects, so that commits wait. No member may have it. It is the name that Patroni uses, so
/// existing alerts match it.
pub const PLACEHOLDER_STANDBY: &str = "__patroni_strict_sync_replica_placeholder__";

/// The standbys that must confirm a commit before it is acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncStandbys {
    /// Standbys, by their `application_name`.
    pub members: BTreeSet<String>,
    /// How many of the members must confirm. If that exceeds their number, no commit is acknowledged.
    pub needed: usize,
}

/// Equivalent ways to write the same [`SyncStandbys`]. A WAL sender reveals which value it has read only through its
/// priority, and that differs between [`Form::Shifted`] and the other two forms. A sender that shows first
/// one priority and then the other has therefore read both values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// `ANY 1 (b,c)`: every standby has priority 1.
    Any,
    /// `b` or `2 (b,c)`, if all members are needed: priorities start at 1, and every standby shows as `sync`.
    Each,
    /// `FIRST 1 (placeholder,b,c)`, an intermediate step: priorities start at 2.
    Shifted,
}

impl SyncStandbys {
    /// A requirement that no standby can meet, so that no commit is acknowledged.
    pub fn block_all() -> SyncStandbys {
        SyncStandbys { members: BTreeSet::new(), needed: 1 }
    }

    /// The form that stays in the file after a change. For `chosen` see [`Settings::chosen`].
    pub(crate) fn form(&self, chosen: bool) -> Form {
        if chosen && self.members.len() == self.needed { Form::Each } else { Form::Any }
    }

    /// The value of `synchronous_standby_names`.
    pub(crate) fn text(&self, form: Form) -> String {
        let first =
            (form == Form::Shifted || self.members.len() < self.needed).then_some(PLACEHOLDER_STANDBY);
        let names = first.into_iter().chain(self.members.iter().map(String::as_str));
        let names = names.map(standby_name).collect::<Vec<_>>().join(",");
        match (self.needed, form) {
            (0, _) => String::new(),
            (1, Form::Each) => names,
            (needed, Form::Each) => format!("{needed} ({names})"),
            (needed, Form::Any) => format!("ANY {needed} ({names})"),
            (needed, Form::Shifted) => format!("FIRST {needed} ({names})"),
        }
    }

    /// The `sync_priority` that PostgreSQL gives this standby; 0 if it is not a member.
    fn priority(&self, name: &str, form: Form) -> usize {
        let location = self.members.iter().position(|member| member.eq_ignore_ascii_case(name));
        location.map_or(0, |location| match form {
            Form::Any => 1,
            Form::Each => location + 1,
            Form::Shifted => location + 2,
        })
    }

    /// Parses a value of `synchronous_standby_names`. Returns `None` if the agent would not have written it.
    pub(crate) fn read(text: &str) -> Option<SyncStandbys> {
        if text.is_empty() {
            return Some(SyncStandbys::default());
        }
        let (head, names) =
            text.strip_suffix(')').and_then(|text| text.split_once(" (")).unwrap_or(("1", text));
        let members = names.split(',').map(|name| name.trim_matches('"'));
        let members =
            members.filter(|name| ![PLACEHOLDER_STANDBY, "*"].contains(name)).map(str::to_owned).collect();
        let required = SyncStandbys { members, needed: head.rsplit(' ').next()?.parse().ok()? };
        let forms = [Form::Any, Form::Shifted, required.form(true)];
        forms.into_iter().any(|form| required.text(form) == text).then_some(required)
    }
}

/// Quotes a standby name unless it is a plain identifier and no keyword.
fn standby_name(name: &str) -> String {
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit());
    let is_keyword = ["any", "first"].iter().any(|keyword| name.eq_ignore_ascii_case(keyword));
    if is_word && !is_keyword { name.to_owned() } else { format!("\"{name}\"") }
}

/// Whether every WAL sender has read the setting. Each line of `senders` is `priority=application_name`.
pub(crate) fn senders_agree(required: &SyncStandbys, form: Form, senders: &str) -> bool {
    let mut counted = BTreeSet::new();
    senders.lines().all(|line| {
        let Some((priority, name)) = line.split_once('=') else { return false };
        let wanted = required.priority(name, form);
        // Two standbys with the same name would be counted twice.
        let once = wanted == 0 || counted.insert(name.to_ascii_lowercase());
        once && priority.parse() == Ok(wanted)
    })
}

/// Whether this data directory belongs to a primary that was left in synchronous mode; true if the file
/// cannot be read. Until the quorum record changes, other members may rely on that and elect a leader without
/// this one.
pub fn requires_sync_standbys(data_dir: &Path) -> bool {
    let Ok(output) = files::read(&data_dir.join(SYNC_CONF)) else { return true };
    let output = output.unwrap_or_default();
    let names = output.lines().find_map(|line| line.strip_prefix("synchronous_standby_names = "));
    names.is_some_and(|names| names != "''") && !data_dir.join(STANDBY_SIGNAL).exists()
}

impl Settings {
    /// The synchronous standbys that the agent's file names.
    pub(crate) fn written_sync_standbys(&self) -> Result<Option<SyncStandbys>, Error> {
        let text = files::read(&self.data_dir.join(SYNC_CONF))?.unwrap_or_default();
        let names = text.lines().find_map(|line| line.strip_prefix("synchronous_standby_names = '"));
        Ok(names.and_then(|names| SyncStandbys::read(&names.strip_suffix('\'')?.replace("''", "'"))))
    }

    /// Writes the file for the next start. In synchronous mode, no commit is acknowledged until the standbys
    /// are set.
    pub(crate) async fn write_initial_sync_conf(&self) -> Result<(), Error> {
        let required = if self.synchronous { SyncStandbys::block_all() } else { SyncStandbys::default() };
        self.write_sync_conf(&required.text(Form::Any), "").await
    }

    pub(crate) async fn write_sync_conf(&self, text: &str, extra_lines: &str) -> Result<(), Error> {
        if !self.synchronous {
            return self.clear_sync_conf().await;
        }
        let lines = format!("synchronous_standby_names = {}\n{extra_lines}", quoted(text));
        files::write(self.data_dir.join(SYNC_CONF), lines.into_bytes()).await
    }

    pub(crate) async fn clear_sync_conf(&self) -> Result<(), Error> {
        let line = "# Asynchronous replication: primacy does not set synchronous_standby_names.\n";
        files::write(self.data_dir.join(SYNC_CONF), line.into()).await
    }
}

#[cfg(test)]
mod tests {
    use super::{Form, PLACEHOLDER_STANDBY, SyncStandbys, senders_agree};

    fn standbys(needed: usize, members: &[&str]) -> SyncStandbys {
        SyncStandbys { members: members.iter().map(|name| (*name).to_owned()).collect(), needed }
    }

    #[test]
    fn parses_every_written_form() {
        for (required, chosen, text) in [
            (standbys(0, &[]), true, ""),
            (standbys(1, &["b", "pg-1"]), false, r#"ANY 1 (b,"pg-1")"#),
            (standbys(1, &["b"]), false, "ANY 1 (b)"),
            (standbys(1, &["pg-1"]), true, r#""pg-1""#),
            (standbys(3, &["1", "Any", "c"]), true, r#"3 ("1","Any",c)"#),
            (standbys(1, &["b", "c"]), true, "ANY 1 (b,c)"),
            (standbys(2, &["b"]), true, &format!("ANY 2 ({PLACEHOLDER_STANDBY},b)")),
            (SyncStandbys::block_all(), true, &format!("ANY 1 ({PLACEHOLDER_STANDBY})")),
        ] {
            assert_eq!(required.text(required.form(chosen)), text);
            assert_eq!(SyncStandbys::read(&required.text(Form::Shifted)).as_ref(), Some(&required));
            assert_eq!(SyncStandbys::read(text), Some(required));
        }
        for others in ["*", r#""*""#, "b,c", "FIRST 1 (b,c)", "ANY 1 (*)"] {
            assert_eq!(SyncStandbys::read(others), None, "{others}");
        }
    }

    #[test]
    fn every_walsender_must_have_read_it() {
        let both = standbys(1, &["b", "c"]);
        assert!(senders_agree(&both, Form::Any, "1=b\n1=C\n0=pg_basebackup"));
        assert!(senders_agree(&both, Form::Shifted, "2=b\n3=c"));
        assert!(!senders_agree(&both, Form::Any, "1=b\n0=c"));
        assert!(!senders_agree(&both, Form::Any, "1=b\n1=d"));
        assert!(!senders_agree(&both, Form::Any, "1=b\n1=b"), "duplicate standby name");
        assert!(senders_agree(&SyncStandbys::default(), Form::Any, "0=b"));
    }
}
