//! Output on stdout, and questions to the operator on stderr.

use super::failure::Failure;
use serde::Serialize;
use serde_json::Value;
use std::io::{BufRead as _, ErrorKind, IsTerminal as _, Write as _};

/// Prints a line to stdout.
pub fn print(text: &str) -> Result<(), Failure> {
    check_write(writeln!(std::io::stdout(), "{text}"))
}

/// Converts the result of a write to stdout. A closed pipe, as with `| head`, is not a failure.
pub fn check_write(result: std::io::Result<()>) -> Result<(), Failure> {
    match result {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::not_done(format!("could not write to stdout: {error}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Formats a JSON value as a table cell.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Escapes control characters, so that text from another program stays on its line and cannot control the terminal.
pub fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() })
        .collect()
}

/// Formats a table as tab-separated values, with a header line.
pub fn tsv(columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows = rows.into_iter().map(|cells| format!("\n{}", cells.join("\t")));
    columns.join("\t") + &rows.collect::<String>()
}

/// Formats a value as YAML.
pub fn yaml(value: &impl Serialize) -> Result<String, Failure> {
    serde_saphyr::to_string(value).map_err(Failure::not_done)
}

/// Asks a yes/no question. The answer is no if stdin is not a terminal.
pub fn confirmed(question: &str) -> bool {
    prompt(&format!("{question} [y/N]")).is_some_and(|answer| matches!(answer.as_str(), "y" | "Y" | "yes"))
}

/// Requires consent to the data loss that `warning` describes: `--accept-loss`, or a yes to `question`.
pub fn confirm_loss(accept_loss: bool, warning: &str, question: &str) -> Result<(), Failure> {
    if accept_loss || confirmed(&format!("{warning}.\n{question}")) {
        return Ok(());
    }
    Err(Failure::not_done(format!("{warning}. Pass --accept-loss to proceed; nothing was done")))
}

/// Asks a question and reads one line. Returns `None` if stdin is not a terminal.
pub fn prompt(question: &str) -> Option<String> {
    if !std::io::stdin().is_terminal() {
        return None;
    }
    eprint!("{question} ");
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer).ok()?;
    Some(answer.trim().to_owned())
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
}
