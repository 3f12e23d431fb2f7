//! The recovery target that an operator names.

use jiff::Timestamp;
use primacy_postgres::{format_lsn, parse_lsn};
use std::fmt;
use std::str::FromStr;

/// Where a recovery stops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// After the last commit up to this time.
    Time(Timestamp),
    /// Before the WAL record at this position.
    Lsn(u64),
    /// At the newest restore point with this name.
    Name(String),
    /// At the end of the archive, or of the WAL that the members have beyond that.
    Latest,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Target, String> {
        const EXAMPLE: &str = "'2026-12-24 02:59:00+01' or '2026-12-24 01:59:00 UTC'";
        let text = text.trim();
        // PostgreSQL's log and `date` put a space before the zone.
        let compact = text.replace(" UTC", "Z").replace(" GMT", "Z").replace(" +", "+").replace(" -", "-");
        let shape: String = text.chars().map(|c| if c.is_ascii_digit() { '9' } else { c }).collect();
        let is_from_date = shape.contains("99:99:99")
            && ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"].iter().any(|day| text.starts_with(day));
        let is_like_time = is_from_date
            || shape == "9999-99-99"
            || ["9999-99-99 ", "9999-99-99T", "99:99", "9:99"].iter().any(|it| shape.starts_with(it));
        match (compact.parse(), parse_lsn(text)) {
            (Ok(time), _) => Ok(Target::Time(time)),
            (_, Some(lsn)) => Ok(Target::Lsn(lsn)),
            _ if is_like_time => Err(format!(
                "a time needs a date, a time of day, and a time zone as an offset or UTC: {EXAMPLE}"
            )),
            _ if text == "latest" => Ok(Target::Latest),
            _ if (1..64).contains(&text.len()) => Ok(Target::Name(text.to_owned())),
            _ => Err(format!("expected an LSN, the name of a restore point, or a time such as {EXAMPLE}")),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Time(time) => write!(f, "{}", time.strftime("%Y-%m-%d %H:%M:%S%.f+00")),
            Target::Lsn(lsn) => write!(f, "LSN {}", format_lsn(*lsn)),
            Target::Name(name) => write!(f, "restore point {name:?}"),
            Target::Latest => f.write_str("the end of the WAL"),
        }
    }
}

/// Formats seconds since 1970 as a time that is valid as a target.
pub fn time_text(seconds: i64) -> String {
    Target::Time(Timestamp::from_second(seconds).unwrap_or_default()).to_string()
}

#[cfg(test)]
mod tests {
    use super::Target;

    #[test]
    fn accepts_the_times_that_programs_print() {
        for text in [
            "2026-12-24 02:59:00.5+01",
            "2026-12-24T01:59:00.500Z",
            "2026-12-24 01:59:00.5 UTC",
            "2026-12-23 20:59:00.5 -0500",
        ] {
            assert_eq!(text.parse::<Target>().expect(text).to_string(), "2026-12-24 01:59:00.5+00");
        }
    }

    #[test]
    fn a_time_without_a_zone_is_not_a_name() {
        for text in [
            "2026-12-24 02:59",
            "2026-12-24",
            "02:59",
            "2026-12-24 02:59:00 CET",
            "Thu Dec 24 02:59:00 UTC 2026",
            "2026-13-01 00:00Z",
        ] {
            assert!(text.parse::<Target>().is_err_and(|error| error.contains("time zone")), "{text}");
        }
        assert_eq!("2026-12-24-release".parse(), Ok(Target::Name("2026-12-24-release".to_owned())));
        assert_eq!("1/A0".parse(), Ok(Target::Lsn(0x1_0000_00a0)));
    }
}
