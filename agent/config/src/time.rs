//! Parsers for durations and points in time.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use std::time::Duration;

/// The syntax that [`parse_duration`] accepts, for error messages.
pub const DURATION_SYNTAX: &str = "a number of seconds, or a number with the unit s, min, h or d";

/// Parses a number of seconds, or a number with one of PostgreSQL's units `s`, `min`, `h` and `d`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let seconds = match text[digits.len()..].trim() {
        "" | "s" => 1,
        "min" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(seconds).map(Duration::from_secs)
}

/// Parses an ISO 8601 time. Without an offset, it is in this host's time zone.
///
/// # Errors
/// Shows the expected format.
pub fn parse_time(text: &str) -> Result<Timestamp, String> {
    let local = || text.parse::<DateTime>().and_then(|time| time.to_zoned(TimeZone::system()));
    let time = text.parse().or_else(|_| local().map(|time| time.timestamp()));
    time.map_err(|_| "expected a time such as 2026-12-24T03:00 or 2026-12-24T03:00+01:00".to_owned())
}

/// Parses a time like [`parse_time`], and requires it to be in the future.
///
/// # Errors
/// If the format is wrong, or the time has passed.
pub fn parse_future_time(text: &str) -> Result<Timestamp, String> {
    let time = parse_time(text)?;
    if time > Timestamp::now() { Ok(time) } else { Err("that time has passed".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_offset_is_local() {
        let at = |text: &str| text.parse::<Timestamp>().expect("a time");
        let zoned = at("2026-12-21T08:00Z").to_zoned(TimeZone::system());
        assert_eq!(parse_time(&zoned.datetime().to_string()), Ok(zoned.timestamp()));
        assert_eq!(parse_time("2026-12-21T08:00+02:00"), Ok(at("2026-12-21T06:00Z")));
        assert!(parse_time("at noon").is_err());
    }
}
