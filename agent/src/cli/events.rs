//! `primacy events`, and the client for a member's event stream.

use super::args::EventsArgs;
use super::cluster::{endpoint, read_cluster, settings};
use super::failure::Failure;
use super::provision::Format;
use super::terminal::{self, check_write, printable};
use http_body_util::BodyExt;
use primacy_member::http;
use primacy_member::settings::{Endpoint, Rest};
use serde_json::Value;
use std::ops::ControlFlow;

pub(super) async fn events(args: &EventsArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let address = match &args.member {
        Some(name) => endpoint(&read_cluster(&settings).await?.contents, name)?,
        None => settings.rest.endpoint(),
    };
    for_each(&settings.rest, &address, &format!("follow={}", args.follow), |line| {
        let shown = if args.output == Format::Json { line.to_owned() } else { format_event(line) };
        // With `--follow` the stream never ends, so a closed pipe must end the command.
        match terminal::write(&shown) {
            Ok(()) => Ok(ControlFlow::Continue(())),
            Err(error) => check_write(Err(error)).map(ControlFlow::Break),
        }
    })
    .await
}

/// The ID of the member's most recent event; 0 if it has none.
pub(super) async fn last_id(rest: &Rest, address: &Endpoint) -> Result<u64, Failure> {
    let mut last_id = 0;
    for_each(rest, address, "follow=false", |line| {
        last_id = parse(line)["id"].as_u64().unwrap_or(last_id);
        Ok(ControlFlow::Continue(()))
    })
    .await?;
    Ok(last_id)
}

/// Parses an event line. An invalid line becomes null.
pub(super) fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_default()
}

/// Passes each of the member's events, as a line of JSON, to `handle` until it breaks or the stream ends.
pub(super) async fn for_each(
    rest: &Rest,
    address: &Endpoint,
    query: &str,
    mut handle: impl FnMut(&str) -> Result<ControlFlow<()>, Failure>,
) -> Result<(), Failure> {
    let failed = |error: http::Error| match error {
        error @ http::Error::NotSent(_) => Failure::request_failed(address, error),
        http::Error::Unknown(why) => Failure::not_done(format!("{address}: {why}")),
    };
    let response = http::get_as_operator(rest, address, &format!("/events?{query}")).await.map_err(failed)?;
    let code = response.status();
    let mut body = response.into_body();
    let mut lines = Lines::default();
    if !code.is_success() {
        let text = body.collect().await.map(|text| text.to_bytes()).unwrap_or_default();
        return Err(Failure::not_done(format!("{address}: {code}: {}", String::from_utf8_lossy(&text))));
    }
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| Failure::not_done(format!("{address}: the stream ended: {error}")))?;
        for line in lines.add(frame.data_ref().map_or(&[], |data| data)) {
            if handle(&line)?.is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Reassembles lines from the chunks of a response body.
#[derive(Default)]
struct Lines(Vec<u8>);

impl Lines {
    /// Appends a chunk, and returns the lines that are now complete.
    fn add(&mut self, chunk: &[u8]) -> Vec<String> {
        self.0.extend_from_slice(chunk);
        let whole = self.0.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines: Vec<u8> = self.0.drain(..whole).collect();
        String::from_utf8_lossy(&lines).lines().map(str::to_owned).collect()
    }
}

/// Formats an event as its time and message. An invalid line is only escaped.
pub(super) fn format_event(line: &str) -> String {
    let event = parse(line);
    match (event["at"].as_str(), event["sentence"].as_str()) {
        (Some(at), Some(sentence)) => printable(&format!("{at}  {sentence}")),
        _ => printable(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reassembles_lines_from_chunks() {
        let mut lines = Lines::default();
        assert_eq!(lines.add(b"one\ntw"), ["one"]);
        assert!(lines.add(b"").is_empty());
        assert_eq!(lines.add(b"o\nthree\n"), ["two", "three"]);
        let split = "ä\n".as_bytes().split_at(1);
        assert!(lines.add(split.0).is_empty());
        assert_eq!(lines.add(split.1), ["ä"]);
    }

    #[test]
    fn formats_time_and_message() {
        let line = r#"{"id": 7, "at": "then", "kind": "stopped", "sentence": "agent stopped", "fields": {}}"#;
        assert_eq!(format_event(line), "then  agent stopped");
        assert_eq!(format_event("garbage"), "garbage");
    }
}
