//! Plans for catalogs that are damaged at random, compared with the history from which each catalog was made.

use super::tests::SIZE;
use super::*;
use proptest::prelude::*;

/// The cluster writes the segments from 1 up to this one. Segment N has the seconds from 1000 N on, and is
/// archived at its end.
const LAST: u64 = 14;
/// The timeline of another cluster.
const FOREIGN: u32 = 130;

/// What has happened, and what the repository still has.
#[derive(Clone, Debug)]
struct Case {
    /// The segment in which each timeline from 2 on has begun, ascending.
    forks: Vec<u64>,
    archive: Archive,
    backups: Vec<BackupSet>,
}

impl Case {
    fn current(&self) -> u32 {
        self.forks.len() as u32 + 1
    }

    /// The timeline on which the cluster has written the segment `number`, if its last timeline was `last`.
    fn owner(&self, number: u64, last: u32) -> u32 {
        last.min(1 + self.forks.iter().filter(|fork| **fork <= number).count() as u32)
    }

    fn has(&self, number: u64, last: u32) -> bool {
        self.archive.segments.contains_key(&(self.owner(number, last), number))
    }

    /// The last timeline of the cluster of which the repository has WAL or a backup.
    fn last_visible(&self) -> u32 {
        let with_wal = self.archive.segments.keys().map(|(timeline, _)| *timeline);
        let all = with_wal.chain(self.backups.iter().map(|backup| backup.timeline));
        all.filter(|timeline| *timeline != FOREIGN).max().unwrap_or(1)
    }

    fn add_history(&mut self, timeline: u32, ancestors: &[u64]) {
        let fork = |(number, timeline): (&u64, u32)| Position { timeline, lsn: number * SIZE + 100 };
        let forks = ancestors.iter().zip(1..).map(fork).collect();
        self.archive.histories.insert(timeline, History { archived: 0, forks, is_recovery: false });
    }

    /// The backup ends in the segment after the one in which it begins.
    fn add_backup(&mut self, timeline: u32, number: u64) {
        self.backups.push(BackupSet {
            label: format!("{number:02}-{timeline}"),
            timeline,
            ended: 1_000 * number as i64 + 1_010,
            start_lsn: number * SIZE + 200,
            stop_lsn: (number + 1) * SIZE + 9,
            ..BackupSet::default()
        });
    }

    /// Adds a cluster that has branched off in the segment `fork`, and has archived two segments and a
    /// backup.
    fn add_foreign(&mut self, fork: u64) {
        let mut ancestors: Vec<u64> = self.forks.iter().copied().filter(|own| *own <= fork).collect();
        ancestors.push(fork);
        self.add_history(FOREIGN, &ancestors);
        for number in [fork, fork + 1] {
            self.archive.segments.insert((FOREIGN, number), 1_000 * number as i64 + 500);
        }
        self.add_backup(FOREIGN, fork);
    }

    /// Whether each backup of `plan` is the cluster's own, and is followed by all segments up to `end`.
    fn replays(&self, plan: &Plan, end: u64) -> bool {
        plan.labels.iter().all(|label| {
            let backup = self.backups.iter().find(|backup| backup.label == *label).expect("a listed backup");
            let first = backup.start_lsn / SIZE;
            let is_followed = plan.followed_timeline() != "current" || backup.timeline == plan.timeline;
            is_followed
                && backup.timeline == self.owner(first, plan.timeline)
                && (first..=end.max(backup.stop_lsn / SIZE)).all(|number| self.has(number, plan.timeline))
        })
    }
}

fn cases() -> impl Strategy<Value = Case> {
    let forks = prop::collection::btree_set(2..LAST, 0..3);
    let backups = prop::collection::btree_set(1..LAST, 1..6);
    let is_kept = prop::collection::vec(prop::bool::weighted(0.88), 40);
    (forks, backups, prop::option::of(2..LAST), is_kept).prop_map(|(forks, backups, foreign, is_kept)| {
        let archive = Archive { segment_size: SIZE, ..Archive::default() };
        let mut case = Case { forks: forks.into_iter().collect(), archive, backups: Vec::new() };
        let current = case.current();
        for number in 1..=LAST {
            case.archive.segments.insert((case.owner(number, current), number), 1_000 * number as i64 + 999);
        }
        for (index, fork) in case.forks.clone().into_iter().enumerate() {
            let ancestors = case.forks[..=index].to_vec();
            case.add_history(index as u32 + 2, &ancestors);
            // The former primary has archived WAL that the failover has discarded.
            case.archive.segments.entry((index as u32 + 1, fork)).or_insert(1_000 * fork as i64 + 400);
        }
        for number in backups {
            if case.owner(number, current) == case.owner(number + 1, current) {
                case.add_backup(case.owner(number, current), number);
            }
        }
        foreign.into_iter().for_each(|fork| case.add_foreign(fork));
        case.backups.sort_by(|one, other| one.label.cmp(&other.label));
        let mut is_kept = is_kept.into_iter();
        case.archive.segments.retain(|_, _| is_kept.next().unwrap_or(true));
        case.archive.histories.retain(|_, _| is_kept.next().unwrap_or(true));
        case.backups.retain(|_| is_kept.next().unwrap_or(true));
        case
    })
}

fn plan(case: &Case, current: Option<u32>, target: &Target) -> anyhow::Result<Plan> {
    Lineage::select(&case.archive, &case.backups, current, target, &Selection::default())?.plan(target)
}

/// The periods that `primacy backup list` shows.
fn reported(case: &Case) -> Vec<Range> {
    Lineage::choose(&case.archive, &case.backups, Some(case.current()), &Target::Latest).ranges()
}

proptest! {
    #[test]
    fn the_end_of_the_archive_is_reached_or_refused(case in cases()) {
        let result = plan(&case, Some(case.current()), &Target::Latest);
        let last = case.last_visible();
        if let Ok(plan) = &result {
            let end = (1..=LAST).rfind(|number| case.has(*number, last)).expect("a segment");
            prop_assert_eq!(plan.timeline, last);
            prop_assert!(case.replays(plan, end));
            let last_segment = segment_name(case.owner(end, last), end * SIZE, SIZE);
            prop_assert_eq!(&plan.parameters[EndCheck::PARAMETER], &last_segment);
        }
        let is_reported = reported(&case).last().is_some_and(|range| range.missing_segment.is_none());
        prop_assert_eq!(result.is_ok(), is_reported, "{:?}", result.err());
    }

    #[test]
    fn a_time_is_reached_exactly_within_the_reported_periods(case in cases(), number in 1..=LAST) {
        let second = 1_000 * number as i64 + 300;
        let target = Target::Time(jiff::Timestamp::from_second(second).expect("a time"));
        let result = plan(&case, Some(case.current()), &target);
        let is_reported = reported(&case).iter().any(|range| (range.from..=range.to).contains(&second));
        let Ok(plan) = result else {
            prop_assert!(!is_reported, "{:?}", result.err());
            return Ok(());
        };
        prop_assert!(plan.timeline != FOREIGN && plan.backup.ended < second);
        // After the last archived segment, PostgreSQL itself refuses, because it finds no later commit.
        let is_after_end = (number..=LAST).all(|later| !case.has(later, plan.timeline));
        prop_assert!(is_after_end || case.replays(&plan, number));
        if plan.timeline == case.last_visible() {
            prop_assert_eq!(is_reported, !is_after_end);
        }
    }

    #[test]
    fn a_position_is_reached_or_refused(case in cases(), number in 1..=LAST) {
        if let Ok(plan) = plan(&case, Some(case.current()), &Target::Lsn(number * SIZE + 50)) {
            prop_assert!(plan.timeline != FOREIGN && case.replays(&plan, number));
        }
    }

    #[test]
    fn another_cluster_is_not_followed_while_this_one_has_gone_on(case in cases()) {
        let times = |is_foreign: bool| {
            let segments = case.archive.segments.iter();
            let chosen = segments.filter(move |((timeline, _), _)| (*timeline == FOREIGN) == is_foreign);
            chosen.map(|(_, time)| *time)
        };
        let has_gone_on = times(true).min().is_some_and(|first| times(false).max() > Some(first));
        let result = plan(&case, None, &Target::Latest);
        let has_foreign_backup = case.backups.iter().any(|backup| backup.timeline == FOREIGN);
        if has_gone_on {
            prop_assert!(result.is_err());
        } else if times(true).next().is_none() && !has_foreign_backup {
            prop_assert_eq!(result.is_ok(), plan(&case, Some(case.current()), &Target::Latest).is_ok());
        }
    }
}
