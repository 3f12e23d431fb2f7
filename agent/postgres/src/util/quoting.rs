//! Quoting of values for configuration files, SQL and connection strings.

/// Quotes a value for a configuration file, in which a backslash escapes and a value cannot span lines.
pub fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''").replace('\n', "\\n"))
}

/// Quotes a string literal for SQL, independently of `standard_conforming_strings`.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Quotes a name for SQL, `pg_hba.conf` or a list in a parameter.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Builds a libpq connection string from keywords and values.
pub fn conninfo(keywords: &[(&str, String)]) -> String {
    let quoted = |value: &str| value.replace('\\', "\\\\").replace('\'', "\\'");
    keywords.iter().map(|(key, value)| format!("{key}='{}'", quoted(value))).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::literal;

    #[test]
    fn quotes_cannot_end_a_literal() {
        assert_eq!(literal(r"a'b\"), r"E'a\'b\\'");
    }
}
