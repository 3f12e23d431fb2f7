//! Searches Rust source by tokens, so that formatting, comments and message texts do not affect a match.

use anyhow::{Result, anyhow, ensure};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::ops::Range;

/// Each bracket, and the identifier that stands in for it while a pattern is tokenized. The tokenizer rejects
/// unbalanced brackets, which a pattern such as `if ready {` has.
const BRACKETS: [(&str, &str); 6] = [
    ("(", "__lparen"),
    (")", "__rparen"),
    ("[", "__lsquare"),
    ("]", "__rsquare"),
    ("{", "__lcurly"),
    ("}", "__rcurly"),
];

struct Token {
    /// The token's text; `""` for every string literal.
    text: String,
    /// Its position in the source, in bytes.
    range: Range<usize>,
    /// The end of the comma that follows it, if that comma was dropped as a trailing one.
    comma_end: Option<usize>,
}

/// Source text as a flat list of tokens, without trailing commas.
pub(super) struct Tokens(Vec<Token>);

/// A token sequence to search for.
pub(super) struct Pattern {
    tokens: Vec<String>,
    /// Whether the pattern ended with a comma. That comma is optional in the source, where it may be a trailing one.
    final_comma: bool,
}

impl Tokens {
    pub(super) fn parse(source: &str) -> Result<Tokens> {
        let mut tokens = Tokens(Vec::new());
        tokens.extend(source.parse().map_err(|error| anyhow!("not valid Rust tokens: {error}"))?);
        Ok(tokens)
    }

    fn extend(&mut self, stream: TokenStream) {
        for tree in stream {
            let TokenTree::Group(group) = tree else {
                self.push(&tree.to_string(), tree.span().byte_range());
                continue;
            };
            let (open, close) = match group.delimiter() {
                Delimiter::Parenthesis => ("(", ")"),
                Delimiter::Bracket => ("[", "]"),
                Delimiter::Brace | Delimiter::None => ("{", "}"),
            };
            self.push(open, group.span_open().byte_range());
            self.extend(group.stream());
            self.push(close, group.span_close().byte_range());
        }
    }

    fn push(&mut self, text: &str, range: Range<usize>) {
        let text = match BRACKETS.iter().find(|(_, stand_in)| *stand_in == text) {
            Some((bracket, _)) => bracket,
            None if text.trim_end_matches('#').ends_with('"') => "\"\"",
            None => text,
        };
        if matches!(text, ")" | "]" | "}")
            && let Some(comma) = self.0.pop_if(|token| token.text == ",")
            && let Some(previous) = self.0.last_mut()
        {
            previous.comma_end = Some(comma.range.end);
        }
        self.0.push(Token { text: text.to_owned(), range, comma_end: None });
    }

    /// The byte ranges of all occurrences of `pattern`.
    pub(super) fn find(&self, pattern: &Pattern) -> Vec<Range<usize>> {
        let length = pattern.tokens.len();
        let windows = self.0.windows(length).enumerate();
        let matches =
            windows.filter(|(_, window)| window.iter().map(|token| &token.text).eq(&pattern.tokens));
        let range = |(index, window): (usize, &[Token])| {
            let (last, next) = (&window[length - 1], self.0.get(index + length));
            let comma_end =
                next.filter(|next| next.text == ",").map(|next| next.range.end).or(last.comma_end);
            window[0].range.start..comma_end.filter(|_| pattern.final_comma).unwrap_or(last.range.end)
        };
        matches.map(range).collect()
    }
}

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Pattern> {
        let mask = |text: String, (bracket, stand_in): &(&str, &str)| {
            text.replace(bracket, &format!(" {stand_in} "))
        };
        let Tokens(tokens) = Tokens::parse(&BRACKETS.iter().fold(text.to_owned(), mask))?;
        let mut tokens: Vec<_> = tokens.into_iter().map(|token| token.text).collect();
        let final_comma = tokens.pop_if(|token| token == ",").is_some();
        ensure!(!tokens.is_empty(), "`find` is empty");
        Ok(Pattern { tokens, final_comma })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find<'a>(source: &'a str, pattern: &str) -> Vec<&'a str> {
        let ranges = Tokens::parse(source).unwrap().find(&Pattern::parse(pattern).unwrap());
        ranges.into_iter().map(|range| &source[range]).collect()
    }

    #[test]
    fn ignores_layout_comments_trailing_commas_and_string_contents() {
        let call = "f(\n    a, // 2ρT\n    r#\"new (text\"#,\n)";
        assert_eq!(find(&format!("/* é */ x = {call};"), "f(a, \"old) text\")"), [call]);
    }

    #[test]
    fn matches_whole_tokens_only() {
        assert_eq!(find("ready; already; ready_now; \"ready\"", "ready"), ["ready"]);
        assert_eq!(find("a + a", "a").len(), 2);
    }

    #[test]
    fn accepts_unbalanced_patterns() {
        assert_eq!(find("if ready { go() }", "ready {"), ["ready {"]);
    }

    #[test]
    fn final_comma_of_a_pattern_is_optional() {
        assert_eq!(find("{ A => 1, A => 1, } { A => 1 }", "A => 1,"), ["A => 1,", "A => 1,", "A => 1"]);
        assert!(Pattern::parse(" // nothing").is_err());
    }
}
