//! Decides which job is due, and changes its record. Nothing here performs I/O or reads a clock.

use super::catalog::BackupSet;
use super::checksums::Damaged;
use crate::backup::jobs::{Claim, Record};
use primacy_member::settings::backup::Backup;
use std::time::Duration;

/// Intervals begin on Sunday, 4 January 1970.
const FIRST_SUNDAY: i64 = 3 * 86_400;
const BACKUP_RETRY: Backoff = Backoff { first: 60, limit: 3_600 };
/// A verification restores the whole database.
const VERIFICATION_RETRY: Backoff = Backoff { first: 3_600, limit: 86_400 };

/// The delay after the first failure of a job, and the limit to which it doubles, in seconds.
struct Backoff {
    first: i64,
    limit: i64,
}

/// A backup to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub is_full: bool,
    /// The time for which it was scheduled.
    pub scheduled: i64,
}

/// The times of the events that call for a backup outside the schedule. One that has begun later suffices.
#[derive(Clone, Copy, Default)]
pub(super) struct Causes {
    /// A tablespace was created or dropped. A copy cannot replay its creation.
    pub tablespace: Option<i64>,
    /// The newest commit was found to be unrecoverable.
    pub gap: Option<i64>,
    /// A file in the repository was found damaged. Only a full backup cannot depend on it.
    pub damage: Option<i64>,
    /// A verification has failed. That causes no backup, because the database itself may be damaged, but the
    /// next one is full.
    pub failed_verification: Option<i64>,
}

/// The start of the current interval.
fn slot(backup: &Backup, interval: Duration, now: i64) -> i64 {
    now - (now - FIRST_SUNDAY - i64::from(backup.start)).rem_euclid(interval.as_secs().cast_signed())
}

/// Whether the delay after the last failure has not passed.
fn is_resting(record: &Record, backoff: Backoff, now: i64) -> bool {
    let Some(earlier_failures) = record.failures.checked_sub(1) else { return false };
    let delay = backoff.limit.min(backoff.first << earlier_failures.min(10));
    (record.ended..record.ended + delay).contains(&now)
}

/// The backup that is due. It follows from the backups that exist, so a late or interrupted one is still
/// taken, and a complete one is not repeated.
pub(super) fn due_backup(
    backup: &Backup,
    taken: &[BackupSet],
    causes: Causes,
    record: &Record,
    now: i64,
) -> Option<Job> {
    let is_requested = record.requested > record.answered;
    if !is_requested && is_resting(record, BACKUP_RETRY, now) {
        return None;
    }
    let last_full = taken.iter().filter(|set| set.kind == "full").map(|set| set.began).max();
    let last = taken.iter().map(|set| set.began).max();
    let after = |cause: Option<i64>| cause.map(|at| at + 1).filter(|at| *at <= now);

    let full_needed = Some(slot(backup, backup.full_every, now)).max(after(causes.damage));
    if let Some(scheduled) = full_needed.filter(|_| last_full < full_needed) {
        return Some(Job { is_full: true, scheduled });
    }
    if record.full_requested > record.answered {
        return Some(Job { is_full: true, scheduled: now });
    }

    let is_full = last_full < causes.failed_verification;
    let interval_began = backup.incremental_every.map(|interval| slot(backup, interval, now));
    let needed = interval_began.max(after(causes.tablespace)).max(after(causes.gap));
    if let Some(scheduled) = needed.filter(|_| last < needed) {
        return Some(Job { is_full, scheduled });
    }
    if is_requested || record.failures > 0 {
        return Some(Job { is_full, scheduled: now });
    }
    None
}

/// The scheduled time of the verification that is due.
pub(super) fn due_verification(backup: &Backup, record: &Record, now: i64) -> Option<i64> {
    let scheduled = slot(backup, backup.verify_every?, now);
    let is_due = record.succeeded < Some(scheduled) || record.failures > 0;
    (is_due && !is_resting(record, VERIFICATION_RETRY, now)).then_some(scheduled)
}

/// The scheduled time of the check of the checksums that is due. It is halfway through its interval, apart
/// from the full backups. Damage stays until it expires, so a check that has found some is not repeated
/// earlier.
pub(super) fn due_check(backup: &Backup, taken: &[BackupSet], record: &Record, now: i64) -> Option<i64> {
    let interval = backup.check_every?;
    let half = interval.as_secs().cast_signed() / 2;
    let scheduled = slot(backup, interval, now - half) + half;
    let completed = if record.has_found_damage { Some(record.ended) } else { record.succeeded };
    let is_due = taken.first()?.ended < scheduled && completed < Some(scheduled);
    (is_due && (record.has_found_damage || !is_resting(record, VERIFICATION_RETRY, now))).then_some(scheduled)
}

/// Whether there is no backup, or the newest one or the newest full one is older than twice its interval.
pub(super) fn is_overdue(backup: &Backup, taken: &[BackupSet], now: i64) -> bool {
    let is_old = |is_full: bool, interval: Duration| {
        let newest = taken.iter().filter(|it| !is_full || it.kind == "full").map(|it| it.ended).max();
        newest < Some(now - 2 * interval.as_secs().cast_signed())
    };
    is_old(true, backup.full_every)
        || backup.incremental_every.is_some_and(|interval| is_old(false, interval))
}

/// Claims a job, in place of any interrupted one. Fails for a member whose `epoch` has ended.
pub(super) fn claim(record: &mut Record, member: &str, epoch: u32, scheduled: i64) -> Option<Claim> {
    if epoch < record.epoch {
        return None;
    }
    let claim = Claim { member: member.to_owned(), scheduled, request: record.requested };
    record.epoch = epoch;
    record.claim = Some(claim.clone());
    Some(claim)
}

/// Ends `claim` with the job's result. Fails if another member has taken the job over.
pub(super) fn finish(
    record: &mut Record,
    claim: &Claim,
    result: &Result<String, String>,
    location: &str,
    now: i64,
) -> Option<()> {
    record.claim.take_if(|current| current == claim)?;
    record.answered = claim.request;
    record_result(record, result, location, now);
    Some(())
}

/// Records how a job on `location` has ended.
pub fn record_result(record: &mut Record, result: &Result<String, String>, location: &str, now: i64) {
    let (Ok(message) | Err(message)) = result;
    record.ended = now;
    record.message = message.clone();
    if result.is_err() {
        record.failures += 1;
        return;
    }
    record.failures = 0;
    record.succeeded = Some(now);
    let before = std::mem::replace(&mut record.location, location.to_owned());
    if !before.is_empty() && before != location {
        record.earlier_locations.insert(before);
    }
}

/// Records how a check of the checksums on `location` has ended.
pub fn record_check(record: &mut Record, result: &anyhow::Result<String>, location: &str, now: i64) {
    let text = result.as_ref().cloned().map_err(|error| format!("{error:#}"));
    record_result(record, &text, location, now);
    record.has_found_damage = result.as_ref().is_err_and(|error| error.is::<Damaged>());
}

/// Requests a backup, and returns the number that `answered` reaches when it has ended.
pub fn request(record: &mut Record, is_full: bool) -> u64 {
    record.requested += 1;
    if is_full {
        record.full_requested = record.requested;
    }
    record.requested
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    const HOUR: i64 = 3_600;
    /// Sunday, 3 January 2027, 02:00 UTC.
    const SUNDAY: i64 = 1_798_941_600;

    fn weekly() -> Backup {
        Backup::parse(&json!({"repository": "/b", "verify_every": "7d", "check_every": "7d"}), "x")
            .expect("valid")
            .expect("present")
    }

    fn taken(is_full: bool, began: i64) -> BackupSet {
        BackupSet {
            kind: if is_full { "full" } else { "incr" }.to_owned(),
            began,
            ended: began,
            ..BackupSet::default()
        }
    }

    #[test]
    fn a_late_backup_is_still_taken() {
        let due = |hours| {
            due_backup(
                &weekly(),
                &[taken(true, SUNDAY)],
                Causes::default(),
                &Record::default(),
                SUNDAY + hours * HOUR,
            )
        };
        assert_eq!(due(23), None);
        assert_eq!(due(60), Some(Job { is_full: false, scheduled: SUNDAY + 48 * HOUR }));
        assert_eq!(due(200), Some(Job { is_full: true, scheduled: SUNDAY + 168 * HOUR }));
        assert!(!is_overdue(&weekly(), &[taken(true, SUNDAY)], SUNDAY + 48 * HOUR));
        assert!(is_overdue(&weekly(), &[taken(true, SUNDAY)], SUNDAY + 49 * HOUR));
    }

    #[test]
    fn a_failure_is_retried_later_or_on_request() {
        let mut record = Record::default();
        (0..2).for_each(|_| record_result(&mut record, &Err("full".to_owned()), "x", SUNDAY));
        let due = |record: &Record, after| {
            due_backup(&weekly(), &[taken(true, SUNDAY)], Causes::default(), record, SUNDAY + after)
        };
        assert_eq!((due(&record, 119).is_some(), due(&record, 120).is_some()), (false, true));
        assert_eq!(due_verification(&weekly(), &record, SUNDAY + HOUR), None);
        assert_eq!(due_verification(&weekly(), &record, SUNDAY + 2 * HOUR), Some(SUNDAY));
        request(&mut record, true);
        assert_eq!(due(&record, 1), Some(Job { is_full: true, scheduled: SUNDAY + 1 }));
    }

    #[test]
    fn a_new_tablespace_is_backed_up_once() {
        let due = |began| {
            let causes = Causes { tablespace: Some(SUNDAY + 9), ..Causes::default() };
            due_backup(&weekly(), &[taken(true, began)], causes, &Record::default(), SUNDAY + 20)
        };
        assert_eq!((due(SUNDAY + 9).is_some(), due(SUNDAY + 10).is_some()), (true, false));
    }

    #[test]
    fn a_gap_or_damage_causes_one_backup() {
        let is_full = |causes, backups: &[BackupSet]| {
            due_backup(&weekly(), backups, causes, &Record::default(), SUNDAY + 20).map(|job| job.is_full)
        };
        let at = Some(SUNDAY + 9);
        let gap = Causes { gap: at, ..Causes::default() };
        let damage = Causes { damage: at, ..Causes::default() };
        let failure = Causes { failed_verification: at, ..Causes::default() };
        let old = taken(true, SUNDAY);
        assert_eq!(is_full(gap, std::slice::from_ref(&old)), Some(false));
        assert_eq!(is_full(gap, &[old.clone(), taken(false, SUNDAY + 10)]), None);
        assert_eq!(is_full(damage, &[old.clone(), taken(false, SUNDAY + 10)]), Some(true));
        assert_eq!(is_full(damage, &[taken(true, SUNDAY + 10)]), None);
        assert_eq!(is_full(failure, std::slice::from_ref(&old)), None);
        assert_eq!(is_full(Causes { gap: at, ..failure }, &[old]), Some(true));
    }

    #[test]
    fn checksums_are_checked_once_in_each_interval_unless_that_is_impossible() {
        let due = |record: &Record, hours| {
            due_check(&weekly(), &[taken(true, SUNDAY)], record, SUNDAY + hours * HOUR)
        };
        let mut record = Record::default();
        assert_eq!(due(&record, 83), None);
        assert_eq!(due(&record, 84), Some(SUNDAY + 84 * HOUR));
        record_check(&mut record, &Err(anyhow::anyhow!("unreachable")), "x", SUNDAY + 84 * HOUR);
        assert!(due(&record, 84).is_none() && due(&record, 85).is_some());
        record.has_found_damage = true;
        assert!(due(&record, 251).is_none() && due(&record, 252).is_some());
    }

    proptest! {
        /// In each hour the leader claims what is due. It is then deposed before the backup is complete (0),
        /// or before it has recorded that (1), or the backup fails (2), or it succeeds.
        #[test]
        fn each_day_has_one_backup_across_failovers(faults in prop::collection::vec(0..5_u8, 100..400)) {
            let mut record = Record::default();
            let mut backups = Vec::<BackupSet>::new();
            let mut epoch = 1;
            let calm = faults.iter().copied().chain([4; 2]);
            for (now, fault) in calm.zip(0..).map(|(fault, hour)| (SUNDAY + hour * HOUR, fault)) {
                let due = due_backup(&weekly(), &backups, Causes::default(), &record, now);
                let Some(job) = due else { continue };
                let leader = format!("m{epoch}");
                let claimed = claim(&mut record, &leader, epoch, job.scheduled).expect("the leader's claim");
                prop_assert_eq!(claim(&mut record.clone(), "former", epoch - 1, job.scheduled), None);
                if fault != 0 && fault != 2 {
                    let day = |time: i64| (time - SUNDAY) / (24 * HOUR);
                    let repeats = backups.iter().any(|backup| day(backup.began) == day(now));
                    // A failure stays on record until a success is recorded too.
                    prop_assert!(!repeats || record.failures > 0);
                    backups.push(taken(job.is_full, now));
                }
                let result = if fault == 2 { Err(String::new()) } else { Ok(String::new()) };
                match fault {
                    0 | 1 => epoch += 1,
                    _ => finish(&mut record, &claimed, &result, "x", now).expect("its claim"),
                }
            }
            let end = SUNDAY + (faults.len() as i64 + 1) * HOUR;
            prop_assert_eq!(due_backup(&weekly(), &backups, Causes::default(), &record, end), None);
            prop_assert!(!is_overdue(&weekly(), &backups, end));
        }
    }
}
