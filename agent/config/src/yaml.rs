//! Parses YAML without putting passwords into error messages.

use super::errors::Invalid;
use super::unknown::{KeyWarning, selects_data};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, MessageFormatter as _, UserMessageFormatter};

/// Parses any YAML document.
///
/// # Errors
/// Gives the line and the problem.
pub fn document(yaml: &str) -> Result<Value, String> {
    check_unquoted_passwords(yaml)
        .and_then(|()| read_with(yaml, DuplicateKeyPolicy::Error))
        .map_err(|invalid| invalid.to_string())
}

/// Describes the first key that is repeated in a mapping of an otherwise valid document.
pub(super) fn repeated_key(yaml: &str) -> Option<KeyWarning> {
    let error = read_with::<Value>(yaml, DuplicateKeyPolicy::Error).err()?.to_string();
    let (place, _) = error.split_once(": ")?;
    let has_source = |policy| {
        read_with::<Value>(yaml, policy).is_ok_and(|file| selects_data("", "bootstrap", &file["bootstrap"]))
    };
    let selects_data = has_source(DuplicateKeyPolicy::FirstWins) && !has_source(DuplicateKeyPolicy::LastWins);
    Some(KeyWarning {
        selects_data,
        ..KeyWarning::mistake(place, "the key is repeated; its earlier value is ignored")
    })
}

/// Deserializes YAML. An error gives the position but no excerpt, which could contain a password. The last value of
/// a repeated key applies, as in Patroni.
///
/// # Errors
/// Gives the line and the problem.
pub fn read<T: DeserializeOwned>(yaml: &str) -> Result<T, Invalid> {
    read_with(yaml, DuplicateKeyPolicy::LastWins)
}

fn read_with<T: DeserializeOwned>(yaml: &str, repeated: DuplicateKeyPolicy) -> Result<T, Invalid> {
    // A file mode such as `0640` must stay a string, also when other members read it from the store.
    let options = serde_saphyr::options! { leading_zero_numbers_as_strings: true, reject_unsupported_tags: true, duplicate_keys: repeated };
    serde_saphyr::from_str_with_options(yaml, options).map_err(|error| {
        let error = error.without_snippet();
        let message = match error {
            // Do not quote the YAML tag: an unquoted password that begins with `!` is parsed as one.
            serde_saphyr::Error::UnsupportedTag { .. } => {
                "a value that begins with ! must be in quotes".into()
            }
            serde_saphyr::Error::UnknownAnchor { .. } => {
                "unknown alias; a value that begins with * must be in quotes".into()
            }
            _ => UserMessageFormatter.format_message(error),
        };
        Invalid::one(match error.location() {
            Some(at) => {
                let cause = false_space(yaml, at.line()).unwrap_or_default();
                format!("line {} column {}: {message}{cause}", at.line(), at.column())
            }
            None => message.into_owned(),
        })
    })
}

/// Describes the last character up to line `end` that looks like a space and is where YAML needs one: in the indentation, or
/// after a `:` or `-`. The parser takes it for text, and often fails only on a later line.
fn false_space(yaml: &str, end: u64) -> Option<String> {
    let lines =
        (1..=end).zip(yaml.lines()).filter(|(_, line)| !line.trim_start_matches(' ').starts_with('#'));
    let found = lines.filter_map(|(number, line)| {
        let (at, space) = line.char_indices().find(|(_, it)| it.is_whitespace() && !it.is_ascii())?;
        let before = line[..at].trim_start_matches([' ', '-']);
        let follows_key = before.trim_end().strip_suffix(':').is_some_and(|key| !key.contains(": "));
        (before.is_empty() || follows_key).then(|| (number, line[..at].chars().count() + 1, space))
    });
    let (line, column, space) = found.last()?;
    let name = match space {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a non-breaking space",
        _ => "a Unicode space",
    };
    let code = u32::from(space);
    Some(format!(
        "; line {line} column {column} has {name} (U+{code:04X}); replace it with an ordinary space"
    ))
}

/// Refuses a password that YAML reads as a comment, an anchor or a tag, which would leave the role without one.
pub(super) fn check_unquoted_passwords(yaml: &str) -> Result<(), Invalid> {
    /// One `password:` line, parsed as a document.
    #[derive(Deserialize)]
    struct Line {
        password: Option<String>,
    }
    for (index, line) in yaml.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with('#')) {
        for (at, key) in line.match_indices("password: ") {
            let before = &line[..at];
            let value = line[at + key.len()..].trim();
            let value =
                if before.contains('{') { value.split([',', '}']).next().unwrap_or_default() } else { value };
            let suspect =
                value.starts_with(['!', '&', '#']) && !value.starts_with("# ") && !before.contains(" #");
            let read = || serde_saphyr::from_str::<Line>(&format!("{key}{value}"));
            if suspect && !read().is_ok_and(|line| line.password.is_some_and(|text| !text.is_empty())) {
                let line = index + 1;
                return Err(Invalid::one(format!(
                    "line {line}: a password that begins with !, & or # must be in quotes"
                )));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::document;

    #[test]
    fn an_error_names_a_non_breaking_space() {
        for (yaml, place) in [
            ("scope:\u{a0}a\nname: b\n", "line 1 column 7"),
            ("scope: a\nname:\u{a0}b\nlog: {}\n", "line 2 column 6"),
            ("log:\n  level: INFO\n  \u{a0}dir\n  type: json\n", "line 3 column 3"),
        ] {
            let error = document(yaml).expect_err(yaml);
            assert!(error.contains(&format!("{place} has a non-breaking space (U+00A0)")), "{error}");
        }
    }

    #[test]
    fn a_non_breaking_space_in_a_value_or_comment_is_not_blamed() {
        let error = document("# a:\u{a0}b\npassword: 'a:\u{a0}b'\nname: b: c\n").expect_err("two colons");
        assert!(!error.contains("U+00A0"), "{error}");
    }
}
