//! Output on stdout, and questions to the operator on stderr.
//!
//! Every function escapes control characters. Text from etcd or from another member is written only through them.

use super::failure::Failure;
use comfy_table::{Table, presets};
use primacy_member::host::escape::{is_unsafe, printable_lines};
pub(super) use primacy_member::host::escape::{notify, printable};
use serde::Serialize;
use serde_json::Value;
use std::io::{BufRead as _, ErrorKind, IsTerminal as _, Write as _};
use std::path::Path;

/// Prints text of any number of lines to stdout. Values in it that may contain a newline must be [`printable`].
pub(super) fn print(text: &str) -> Result<(), Failure> {
    check_write(write(text))
}

/// Prints one line to stdout, whatever the values in it contain.
pub(super) fn print_line(text: &str) -> Result<(), Failure> {
    print(&printable(text.trim_end()))
}

/// Like [`print()`], for a command that must end when the pipe is closed.
pub(super) fn write(text: &str) -> std::io::Result<()> {
    writeln!(std::io::stdout(), "{}", printable_lines(text))
}

/// Converts the result of a write to stdout. A closed pipe, as with `| head`, is not a failure.
pub(super) fn check_write(result: std::io::Result<()>) -> Result<(), Failure> {
    match result {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::not_done(format!("could not write to stdout: {error}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Formats a JSON value as a table cell.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Builds a table with borders.
pub(super) fn table<C: AsRef<str>>(columns: &[C], rows: impl IntoIterator<Item = Vec<String>>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_FULL_CONDENSED).set_header(columns.iter().map(AsRef::as_ref));
    table.add_rows(rows.into_iter().map(escape_cells));
    table
}

/// Formats a table as tab-separated values, with a header line.
pub(super) fn tsv(columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows = rows.into_iter().map(|cells| format!("\n{}", escape_cells(cells).join("\t")));
    columns.join("\t") + &rows.collect::<String>()
}

fn escape_cells(cells: Vec<String>) -> Vec<String> {
    cells.iter().map(|cell| printable(cell)).collect()
}

/// Formats a value as YAML. If the serializer leaves a character that must be escaped, the result is in the JSON subset of
/// YAML, where an escape keeps the value.
pub(super) fn yaml(value: &impl Serialize) -> Result<String, Failure> {
    let text = serde_saphyr::to_string(value).map_err(Failure::not_done)?;
    if !text.contains(|c| is_unsafe(c) && c != '\n' && c != '\t') {
        return Ok(text);
    }
    Ok(printable_lines(&serde_json::to_string_pretty(value).map_err(Failure::not_done)?) + "\n")
}

/// Asks a yes/no question. The answer is no if stdin is not a terminal.
pub(super) fn confirmed(question: &str) -> bool {
    prompt(&format!("{question} [y/N]")).is_some_and(|answer| matches!(answer.as_str(), "y" | "Y" | "yes"))
}

/// Requires consent to the data loss that `warning` describes: `--accept-loss`, or a yes to `question`. The warning
/// is printed in both cases.
pub(super) fn confirm_loss(accept_loss: bool, warning: &str, question: &str) -> Result<(), Failure> {
    if accept_loss {
        notify(&format!("{warning}."));
    }
    if accept_loss || confirmed(&format!("{warning}.\n{question}")) {
        return Ok(());
    }
    Err(Failure::not_done(format!("{warning}. Pass --accept-loss to proceed; nothing was done")))
}

/// Asks a question and reads one line. Returns `None` if stdin is not a terminal.
pub(super) fn prompt(question: &str) -> Option<String> {
    if !std::io::stdin().is_terminal() {
        return None;
    }
    eprint!("{} ", printable_lines(question));
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer).ok()?;
    Some(answer.trim().to_owned())
}

/// Reads a file that the command line names; `-` is the standard input.
pub(super) fn read_input(path: &Path) -> Result<String, Failure> {
    let is_stdin = path == Path::new("-");
    let text =
        if is_stdin { std::io::read_to_string(std::io::stdin()) } else { std::fs::read_to_string(path) };
    text.map_err(|error| Failure::not_done(format!("could not read {}: {error}", path.display())))
}

/// Asks `question`, unless `--force` has answered it.
pub(super) fn confirm(force: bool, question: &str) -> Result<(), Failure> {
    if force || confirmed(question) {
        return Ok(());
    }
    Err(Failure::not_done("not confirmed, nothing was done; pass --force to skip the question"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::failure::Code;

    #[test]
    fn closed_pipe_is_not_a_failure() {
        assert!(check_write(Ok(())).is_ok());
        assert!(check_write(Err(ErrorKind::BrokenPipe.into())).is_ok());
        let Failure(code, why) = check_write(Err(ErrorKind::StorageFull.into())).expect_err("a full disk");
        assert_eq!(code, Code::NotDone, "{why}");
    }

    #[test]
    fn tables_keep_each_value_in_its_cell() {
        let rows = || [vec!["a\tb\nc".to_owned(), "\x1b[2J".to_owned()]];
        assert_eq!(tsv(&["X", "Y"], rows()), "X\tY\na\\tb\\nc\t\\u001b[2J");
        assert!(table(&["X", "Y"], rows()).to_string().contains(r"| a\tb\nc | \u001b[2J |"));
    }

    #[test]
    fn yaml_keeps_its_values() {
        for text in ["plain", "a\nb", "\x1b[2J", "a\u{202e}b", "a\u{9b}b\u{2028}"] {
            let value = serde_json::json!({ "tag": text });
            let printed = printable_lines(&yaml(&value).expect("YAML"));
            assert_eq!(serde_saphyr::from_str::<Value>(&printed).expect("YAML"), value, "{printed}");
        }
    }
}
