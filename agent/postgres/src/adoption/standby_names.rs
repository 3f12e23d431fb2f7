//! Reads a `synchronous_standby_names` that another manager has written.

use crate::server::config::sync_standbys::{PLACEHOLDER_STANDBY, SyncStandbys};
use std::collections::BTreeSet;

/// The requirement that a value of `synchronous_standby_names` expresses. Returns `None` if the agent cannot write an
/// equivalent value: for a wildcard, or for a priority list with more standbys than are needed.
pub fn parse_standby_names(text: &str) -> Option<SyncStandbys> {
    let text = text.trim();
    if text.is_empty() {
        return Some(SyncStandbys::default());
    }
    let (head, list) = text.strip_suffix(')').and_then(|text| text.split_once('(')).unwrap_or(("1", text));
    let head = head.trim().to_ascii_lowercase();
    let is_quorum = head.starts_with("any");
    let needed: usize = head.trim_start_matches("any").trim_start_matches("first").trim().parse().ok()?;
    let mut members = names(list);
    members.remove(PLACEHOLDER_STANDBY);
    let is_expressible = !members.contains("*") && (is_quorum || members.len() <= needed);
    is_expressible.then_some(SyncStandbys { members, needed })
}

/// Splits a list of names, each of which may be in double quotes.
fn names(list: &str) -> BTreeSet<String> {
    let mut quoted = false;
    let is_separator = |character| {
        quoted ^= character == '"';
        character == ',' && !quoted
    };
    let unquote = |name: &str| match name.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
        Some(inner) => inner.replace("\"\"", "\""),
        None => name.to_owned(),
    };
    list.split(is_separator).map(str::trim).map(unquote).collect()
}

#[cfg(test)]
mod tests {
    use super::{PLACEHOLDER_STANDBY, parse_standby_names};

    #[test]
    fn reads_the_forms_that_have_an_equivalent() {
        for (text, needed, members) in [
            ("", 0, [].as_slice()),
            (r#""pg-2""#, 1, &["pg-2"]),
            (r#"2 (c, "a,""b")"#, 2, &["a,\"b", "c"]),
            ("any 1(c,b)", 1, &["b", "c"]),
            ("FIRST 1 (b)", 1, &["b"]),
            (PLACEHOLDER_STANDBY, 1, &[]),
        ] {
            let parsed = parse_standby_names(text).expect(text);
            assert!(parsed.needed == needed && parsed.members.iter().eq(members), "{text}: {parsed:?}");
        }
        for text in ["*", "ANY 1 (*)", "b,c", "FIRST 1 (b,c)", "x (b)"] {
            assert_eq!(parse_standby_names(text), None, "{text}");
        }
    }
}
