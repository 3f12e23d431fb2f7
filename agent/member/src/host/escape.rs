//! Escapes text for a terminal. Names, tags and messages come from etcd and from other members, so they can contain anything.

use std::fmt::Write as _;
use std::io::Write as _;

/// Whether `c` controls the terminal, breaks the line, or changes the direction of the text around it.
pub fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes a value, so that it stays in its line and its column.
pub fn printable(text: &str) -> String {
    escape(text, &[])
}

/// Like [`printable`], but keeps newlines and tabs. The escapes are those of JSON, so a JSON document keeps its values.
pub fn printable_lines(text: &str) -> String {
    escape(text, &['\n', '\t'])
}

/// Prints a message to stderr. Further lines are indented, so that none passes for a message of its own. A closed stderr
/// does not fail the command.
pub fn notify(text: &str) {
    let mut message = String::new();
    for (at, line) in printable_lines(text).lines().enumerate() {
        let indent = if at == 0 || line.is_empty() || line.starts_with(' ') { "" } else { "  " };
        message.extend([indent, line, "\n"]);
    }
    let _ = std::io::stderr().write_all(message.as_bytes());
}

fn escape(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !is_unsafe(c) || kept.contains(&c) => escaped.push(c),
            '\n' | '\r' | '\t' => escaped.extend(c.escape_default()),
            _ => write!(escaped, "\\u{:04x}", u32::from(c)).expect("writing to a string"),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn controls_are_escaped_and_letters_are_not() {
        assert_eq!(printable("\x1b[2J\u{9b}a\tb\r\n\u{202e}é שלום"), r"\u001b[2J\u009ba\tb\r\n\u202eé שלום");
        assert_eq!(printable_lines("a\tb\n\x07"), "a\tb\n\\u0007");
    }

    #[test]
    fn json_keeps_its_values() {
        let document = Value::from(('\0'..'\u{2100}').flat_map(|c| ['\\', c]).collect::<String>());
        let printed = printable_lines(&format!("{document:#}"));
        assert!(!printed.chars().any(is_unsafe));
        assert_eq!(serde_json::from_str::<Value>(&printed).expect("JSON"), document);
    }
}
