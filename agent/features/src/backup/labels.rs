//! pgBackRest labels a backup with the local time, and requires each label to be later than all others.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

const HOUR: u64 = 3_600;

/// The value of `TZ` for a backup that begins at `now`, in seconds since 1970. It is UTC, unless the `newest`
/// label is ahead of that: release 0.3.0 and the operator's own pgBackRest use the host's time zone.
pub(super) fn time_zone(newest: Option<&str>, now: i64) -> String {
    let times = newest.into_iter().flat_map(|label| label.split('_')).filter_map(time_of);
    let lead = times.max().and_then(|time| u64::try_from(time - now).ok()).unwrap_or(0);
    // POSIX counts the hours westwards.
    format!("UTC-{}", lead.div_ceil(HOUR).min(24))
}

/// The time in a part of a label, such as `20270101-020000F`, read as UTC.
fn time_of(part: &str) -> Option<i64> {
    let time = DateTime::strptime("%Y%m%d-%H%M%S", part.get(..15)?).ok()?;
    Some(TimeZone::UTC.to_timestamp(time).ok()?.as_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_return_to_utc_without_going_back() {
        let now = time_of("20270101-020000F").expect("a time");
        assert_eq!(time_zone(None, now), "UTC-0");
        assert_eq!(time_zone(Some("20270101-020000F"), now), "UTC-0");
        assert_eq!(time_zone(Some("20261231-020000F_20270101-103000I"), now), "UTC-9");
        assert_eq!(time_zone(Some("20270101-103000F"), now + 8 * 3_600), "UTC-1");
        assert_eq!(time_zone(Some("20270101-103000F"), now + 9 * 3_600), "UTC-0");
    }
}
