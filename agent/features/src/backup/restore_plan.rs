//! Chooses the timeline and the backup for a recovery target, from the repository's metadata. Nothing here
//! performs I/O.

use super::catalog::{Archive, BackupSet, History};
use super::target::{Target, time_text};
use anyhow::{Context as _, bail, ensure};
use primacy_postgres::{EndCheck, Position, format_lsn, segment_name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// By how many seconds the repository's clock may be behind the database's.
pub(super) const CLOCK_MARGIN: i64 = 60;

/// One timeline with its ancestors: the WAL that a recovery along it reads.
pub struct Lineage<'a> {
    pub(super) timeline: u32,
    pub(super) forks: &'a [Position],
    pub(super) archive: &'a Archive,
    /// The backups that lead to it, oldest first.
    pub(super) backups: Vec<&'a BackupSet>,
    /// The end of the newest of those. WAL up to there has existed, even if the archive ends before it.
    backups_end: u64,
}

/// A period to any time of which a recovery is possible, as far as metadata shows that. Times are in seconds
/// since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Range {
    pub from: i64,
    /// When its last segment was archived.
    pub to: i64,
    /// The segment that is missing after it, if later segments or backups exist.
    pub missing_segment: Option<String>,
}

/// How far the archived WAL continues from the start of a backup.
struct Reach {
    /// The position at which it is first missing.
    end: u64,
    /// The period that it covers; `None` if the backup itself needs a missing segment.
    range: Option<Range>,
}

/// What the operator has chosen in place of the defaults.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    pub timeline: Option<u32>,
    /// The label of the only backup to use.
    pub backup: Option<String>,
}

/// How a target is reached.
pub struct Plan {
    pub backup: BackupSet,
    /// Its label, and those of the earlier backups that reach the target with the same parameters. Newest
    /// first.
    pub labels: Vec<String>,
    pub timeline: u32,
    /// The timelines from which that descends.
    pub ancestors: Vec<u32>,
    /// The recovery parameters, without `restore_command`. They include that of [`EndCheck`].
    pub parameters: BTreeMap<&'static str, String>,
    /// The WAL that follows the backup.
    pub range: Range,
}

impl<'a> Lineage<'a> {
    /// The lineage for `target` with the operator's `selection`. `current` is as for [`Lineage::choose`].
    ///
    /// # Errors
    /// If it is unclear which of two histories is meant, or the selected backup is unsuitable.
    pub(crate) fn select(
        archive: &'a Archive,
        backups: &'a [BackupSet],
        current: Option<u32>,
        target: &Target,
        selection: &Selection,
    ) -> anyhow::Result<Lineage<'a>> {
        let mut lineage = match selection.timeline {
            Some(timeline) => Lineage::of(archive, backups, timeline),
            None => Lineage::choose(archive, backups, current, target),
        };
        if selection.timeline.is_none() && current.is_none() {
            lineage.require_one_history(backups)?;
        }
        let Some(label) = &selection.backup else { return Ok(lineage) };
        let labels: Vec<&str> = lineage.backups.iter().map(|backup| backup.label.as_str()).collect();
        let named = backups.iter().find(|backup| backup.label == *label).with_context(|| {
            format!(
                "there is no backup {label:?}; these lead to the target's timeline: {}",
                labels.join(", ")
            )
        })?;
        ensure!(
            labels.contains(&label.as_str()),
            "backup {label} does not lead to timeline {}; add --timeline {}, or choose one of these: {}",
            lineage.timeline,
            named.timeline,
            labels.join(", ")
        );
        lineage.backups = vec![named];
        Ok(lineage)
    }

    /// The lineage for `target`. `current` is the timeline of the cluster, if that is known; a later one is
    /// another server's.
    pub fn choose(
        archive: &'a Archive,
        backups: &'a [BackupSet],
        current: Option<u32>,
        target: &Target,
    ) -> Lineage<'a> {
        let mut limit = current.unwrap_or(u32::MAX);
        // A later point-in-time recovery may have abandoned the commits before the target.
        if let Target::Time(time) = target {
            let mut later =
                archive.histories.range(..=limit).filter(|(_, it)| it.archived > time.as_second());
            limit = later.find(|(_, it)| it.is_recovery).map_or(limit, |(timeline, _)| timeline - 1);
        }
        // A recovery skips timeline numbers. Their history files are in the archive, but they have no WAL.
        let is_used = |timeline: &u32, history: &History| {
            history.is_recovery
                || archive.segments.range((*timeline, 0)..=(*timeline, u64::MAX)).next().is_some()
        };
        let used = archive
            .histories
            .iter()
            .filter(|(timeline, history)| is_used(timeline, history))
            .map(|(timeline, _)| *timeline);
        // The end of the archive is on the last timeline that has WAL, even if its history file is lost.
        let with_wal =
            archive.segments.keys().map(|(timeline, _)| *timeline).filter(|_| *target == Target::Latest);
        let known = used.chain(with_wal).chain(backups.iter().map(|backup| backup.timeline));
        Lineage::of(archive, backups, known.filter(|timeline| *timeline <= limit).max().unwrap_or(1))
    }

    /// The lineage of exactly this timeline.
    pub fn of(archive: &'a Archive, backups: &'a [BackupSet], timeline: u32) -> Lineage<'a> {
        let forks = archive.histories.get(&timeline).map_or(&[][..], |history| &history.forks);
        let leads_here = |backup: &&BackupSet| {
            backup.timeline == timeline
                || forks.iter().any(|it| it.timeline == backup.timeline && backup.stop_lsn <= it.lsn)
        };
        let backups: Vec<_> = backups.iter().filter(leads_here).collect();
        let backups_end = backups.iter().map(|backup| backup.stop_lsn).max().unwrap_or(0);
        Lineage { timeline, forks, archive, backups, backups_end }
    }

    /// The backups that lead to it, oldest first.
    pub(crate) fn backups(&self) -> &[&'a BackupSet] {
        &self.backups
    }

    /// The timeline from which a recovery reads the segment with this number. The segment of a switch is read
    /// from the new one.
    pub(super) fn timeline_of(&self, number: u64) -> u32 {
        let fork = self.forks.iter().find(|fork| number < fork.lsn / self.archive.segment_size);
        fork.map_or(self.timeline, |fork| fork.timeline)
    }

    /// The numbers of the archived segments, ascending.
    pub(super) fn segments(&self) -> impl DoubleEndedIterator<Item = u64> {
        let all = self.archive.segments.keys();
        all.filter(|(timeline, number)| *timeline == self.timeline_of(*number)).map(|(_, number)| *number)
    }

    pub(super) fn segment_name(&self, number: u64) -> String {
        segment_name(self.timeline_of(number), number * self.archive.segment_size, self.archive.segment_size)
    }

    fn reach(&self, backup: &BackupSet) -> Reach {
        let size = self.archive.segment_size;
        let mut next = backup.start_lsn / size;
        let mut last_archived = 0;
        while let Some(archived) = self.archive.segments.get(&(self.timeline_of(next), next)) {
            next += 1;
            last_archived = last_archived.max(*archived);
        }
        let end = next * size;
        if end < backup.stop_lsn {
            return Reach { end, range: None };
        }
        let has_later = self.segments().next_back() > Some(next) || self.backups_end > end;
        let missing_segment = has_later.then(|| self.segment_name(next));
        let from = backup.ended + 1;
        Reach { end, range: Some(Range { from, to: last_archived.max(from), missing_segment }) }
    }

    /// The number of the first segment from the start of `backup` that the archive lacks.
    pub(super) fn first_missing(&self, backup: &BackupSet) -> u64 {
        self.reach(backup).end / self.archive.segment_size
    }

    /// The label of `backup`, and those of the earlier backups whose WAL leads to it without a gap. Newest
    /// first.
    pub(crate) fn labels_from(&self, backup: &BackupSet) -> Vec<String> {
        let size = self.archive.segment_size;
        let is_archived =
            |number: u64| self.archive.segments.contains_key(&(self.timeline_of(number), number));
        let mut first = backup.start_lsn / size;
        while first > 0 && is_archived(first - 1) {
            first -= 1;
        }
        let earlier = self.backups.iter().rev().filter(|it| it.label < backup.label);
        let usable = earlier.filter(|it| it.start_lsn / size >= first && it.stop_lsn <= backup.stop_lsn);
        [&backup].into_iter().chain(usable).map(|it| it.label.clone()).collect()
    }

    /// The periods that can be restored, oldest first.
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges = Vec::new();
        let mut covered = 0;
        for backup in &self.backups {
            if backup.start_lsn >= covered {
                let Reach { end, range } = self.reach(backup);
                ranges.extend(range);
                covered = end;
            }
        }
        ranges
    }

    fn describe_lack_of_backups(&self) -> String {
        let timeline = self.timeline;
        let mut earlier = self.archive.segments.keys().map(|(it, _)| *it).filter(|it| *it < timeline);
        let has_wal = self.segments().next().is_some();
        match earlier.next_back().filter(|_| has_wal && self.forks.is_empty()) {
            Some(earlier) => format!(
                "the archive has WAL of timeline {timeline}, but its file {timeline:08X}.history is missing \
                 or damaged. Archive that file from a member's pg_wal, or give up the commits of that \
                 timeline with --timeline {earlier}"
            ),
            None => format!(
                "no backup leads to timeline {timeline}; `primacy backup list` shows the backups and their \
                 timelines"
            ),
        }
    }

    /// The error for a `backup` that needs the missing WAL at `end`.
    fn describe_incomplete(&self, backup: &BackupSet, end: u64) -> String {
        let missing = self.segment_name(end / self.archive.segment_size);
        let mut text = format!(
            "the archive lacks segment {missing}, which backup {} needs; choose a target before that backup",
            backup.label
        );
        let earlier = self.backups.iter().rev().filter(|other| other.start_lsn < backup.start_lsn);
        if let Some(reach) = earlier.map(|other| self.reach(other)).find(|reach| reach.range.is_some()) {
            text += &format!(". The last target before that is {}", format_lsn(reach.end));
        }
        text
    }

    /// Chooses the newest backup before `target`, which must not be a name.
    ///
    /// # Errors
    /// If the metadata shows that the target cannot be reached.
    pub fn plan(&self, target: &Target) -> anyhow::Result<Plan> {
        let timeline = self.timeline;
        let oldest = self.backups.first().with_context(|| self.describe_lack_of_backups())?;
        let precedes = |backup: &&&BackupSet| match target {
            Target::Time(time) => backup.ended < time.as_second(),
            Target::Lsn(lsn) => backup.stop_lsn <= *lsn,
            Target::Name(_) | Target::Latest => true,
        };
        let backup = *self.backups.iter().rfind(precedes).with_context(|| {
            let time = time_text(oldest.ended + 1);
            let lsn = format_lsn(oldest.stop_lsn);
            format!(
                "{target} is before the end of backup {}; the earliest target is {time}, or LSN {lsn}",
                oldest.label
            )
        })?;
        let Reach { end, range } = self.reach(backup);
        let Some(range) = range else { bail!(self.describe_incomplete(backup, end)) };
        let is_beyond = match target {
            Target::Time(time) => {
                range.missing_segment.is_some() && time.as_second() > range.to + CLOCK_MARGIN
            }
            Target::Lsn(lsn) => *lsn > end,
            Target::Name(_) | Target::Latest => range.missing_segment.is_some(),
        };
        ensure!(
            !is_beyond,
            "cannot reach {target}: {}. The last target before that is {}",
            range.describe_end(),
            format_lsn(end)
        );
        let size = self.archive.segment_size;
        let needed = match target {
            Target::Lsn(lsn) if lsn % size == 0 => *lsn,
            _ => end,
        };
        // The history file of the backups' own timeline need not be in the archive.
        let is_only_timeline = self.backups.iter().all(|it| it.timeline == timeline);
        let followed = if is_only_timeline { "current".to_owned() } else { timeline.to_string() };
        let mut parameters = BTreeMap::from([("recovery_target_timeline", followed)]);
        parameters.insert(EndCheck::PARAMETER, self.segment_name(needed / size - 1));
        match target {
            Target::Time(_) => parameters.extend([("recovery_target_time", target.to_string())]),
            Target::Lsn(lsn) => {
                parameters.extend([
                    ("recovery_target_lsn", format_lsn(*lsn)),
                    ("recovery_target_inclusive", "off".to_owned()),
                ]);
            }
            Target::Name(name) => {
                bail!("the position of restore point {name:?} is unknown; name a time or an LSN")
            }
            Target::Latest => {}
        }
        let ancestors = self.forks.iter().map(|fork| fork.timeline).collect();
        Ok(Plan {
            backup: backup.clone(),
            labels: self.labels_from(backup),
            timeline,
            ancestors,
            parameters,
            range,
        })
    }
}

impl Plan {
    /// The value of `recovery_target_timeline`.
    pub(crate) fn followed_timeline(&self) -> &str {
        &self.parameters["recovery_target_timeline"]
    }
}

impl Range {
    /// Why a later target cannot be reached, with the remedy.
    pub(super) fn describe_end(&self) -> String {
        let to = time_text(self.to);
        match &self.missing_segment {
            Some(name) => format!(
                "the archive has a gap at segment {name}, after about {to}. Choose an earlier target, or one \
                 after the next backup; `primacy backup list` shows the periods that can be restored"
            ),
            None => format!(
                "the archived WAL ends before it, at about {to}. Choose an earlier target, or `--to latest`"
            ),
        }
    }
}

#[cfg(test)]
mod properties;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) const SIZE: u64 = 16 << 20;

    /// Segment N is written from second 1000 N on, and archived at its end.
    pub(crate) fn archive(segments: &[(u32, std::ops::Range<u64>)]) -> Archive {
        let all = segments.iter().flat_map(|(timeline, numbers)| {
            numbers.clone().map(|it| ((*timeline, it), 1_000 * it as i64 + 999))
        });
        Archive { segment_size: SIZE, segments: all.collect(), histories: BTreeMap::new() }
    }

    pub(crate) fn backup(timeline: u32, segment: u64) -> BackupSet {
        let label = format!("{timeline}:{segment}");
        let ended = 1_000 * segment as i64 + 10;
        BackupSet {
            label,
            timeline,
            ended,
            start_lsn: segment * SIZE,
            stop_lsn: segment * SIZE + 9,
            ..BackupSet::default()
        }
    }

    pub(crate) fn branch(
        archive: &mut Archive,
        timeline: u32,
        segment: u64,
        archived: i64,
        is_recovery: bool,
    ) {
        let forks = vec![Position { timeline: 1, lsn: segment * SIZE + 100 }];
        archive.histories.insert(timeline, History { archived, forks, is_recovery });
    }

    fn at(second: i64) -> Target {
        Target::Time(jiff::Timestamp::from_second(second).expect("a time"))
    }

    /// The label and the timeline, or the error.
    fn plan(archive: &Archive, backups: &[BackupSet], current: u32, target: &Target) -> String {
        let plan = Lineage::choose(archive, backups, Some(current), target).plan(target);
        plan.map_or_else(
            |error| error.to_string(),
            |it| format!("{} {}", it.backup.label, it.parameters["recovery_target_timeline"]),
        )
    }

    #[test]
    fn chooses_the_newest_backup_that_ended_before_the_target() {
        let archive = archive(&[(1, 1..9)]);
        let backups = [backup(1, 2), backup(1, 5)];
        assert_eq!(plan(&archive, &backups, 1, &at(5_010)), "1:2 current");
        assert_eq!(plan(&archive, &backups, 1, &at(5_011)), "1:5 current");
        assert_eq!(plan(&archive, &backups, 1, &Target::Lsn(5 * SIZE + 8)), "1:2 current");
        assert!(
            plan(&archive, &backups, 1, &at(2_000)).contains("the earliest target is 1970-01-01 00:33:31+00")
        );
        assert!(
            plan(&archive, &backups, 1, &Target::Lsn(9 * SIZE + 1))
                .contains("the archived WAL ends before it")
        );
    }

    #[test]
    fn earlier_backups_are_alternatives_unless_one_is_selected() {
        let mut archive = archive(&[(1, 1..3), (1, 4..9), (2, 7..9)]);
        branch(&mut archive, 2, 7, 9_000, false);
        let backups = [backup(1, 1), backup(1, 4), backup(1, 6), backup(1, 8), backup(2, 8)];
        let labels = |label: Option<&str>| {
            let selection = Selection { timeline: None, backup: label.map(str::to_owned) };
            let lineage = Lineage::select(&archive, &backups, Some(2), &Target::Latest, &selection);
            let plan = lineage.and_then(|lineage| lineage.plan(&Target::Latest));
            plan.map_or_else(|error| error.to_string(), |plan| plan.labels.join(" "))
        };
        assert_eq!(labels(None), "2:8 1:6 1:4");
        assert_eq!(labels(Some("1:6")), "1:6");
        assert!(labels(Some("1:1")).contains("gap at segment"));
        assert!(labels(Some("1:8")).contains("add --timeline 1"));
        assert!(labels(Some("x")).ends_with("1:1, 1:4, 1:6, 2:8"));
    }

    #[test]
    fn a_gap_ends_a_range_until_the_next_backup() {
        let archive = archive(&[(1, 1..4), (1, 5..9)]);
        let backups = [backup(1, 1), backup(1, 2), backup(1, 4), backup(1, 7)];
        let ranges = Lineage::of(&archive, &backups, 1).ranges();
        let found: Vec<_> = ranges.iter().map(|it| (it.from, it.to, it.missing_segment.as_deref())).collect();
        assert_eq!(found, [(1_011, 3_999, Some("000000010000000000000004")), (7_011, 8_999, None)]);
        let refusal = plan(&archive, &backups, 1, &at(6_000));
        assert!(refusal.contains("which backup 1:4 needs") && refusal.ends_with("0/4000000"), "{refusal}");
        assert!(
            plan(&archive, &backups[..2], 1, &at(6_000)).contains("gap at segment 000000010000000000000004")
        );
        assert!(plan(&archive, &backups[..2], 1, &Target::Latest).contains("gap at segment"));
        assert_eq!(plan(&archive, &backups, 1, &Target::Latest), "1:7 current");
    }

    #[test]
    fn a_plan_names_the_last_segment_that_it_must_read() {
        let archive = archive(&[(1, 1..4), (1, 5..9)]);
        let backups = [backup(1, 1), backup(1, 6)];
        let last = |target| {
            let plan = Lineage::of(&archive, &backups, 1).plan(&target).expect("a plan");
            plan.parameters[EndCheck::PARAMETER].clone()
        };
        assert_eq!(last(Target::Latest), "000000010000000000000008");
        assert_eq!(last(Target::Lsn(4 * SIZE)), "000000010000000000000003", "the gap follows it");
        assert_eq!(last(Target::Lsn(3 * SIZE)), "000000010000000000000002");
        assert!(plan(&archive, &backups[..1], 1, &Target::Latest).ends_with("before that is 0/4000000"));
    }

    #[test]
    fn a_lost_history_file_does_not_hide_the_last_timeline() {
        let archive = archive(&[(1, 1..5), (2, 4..9)]);
        let backups = [backup(1, 2)];
        let error = plan(&archive, &backups, 2, &Target::Latest);
        assert!(error.contains("00000002.history is missing") && error.ends_with("--timeline 1"), "{error}");
        assert_eq!(plan(&archive, &backups, 2, &at(3_000)), "1:2 current");
    }

    #[test]
    fn follows_the_cluster_past_a_diverged_backup_and_a_foreign_timeline() {
        let mut archive = archive(&[(1, 1..7), (2, 4..9), (3, 3..5)]);
        let backups = [backup(1, 2), backup(1, 5)];
        branch(&mut archive, 2, 4, 4_500, false);
        branch(&mut archive, 3, 3, 8_500, true);
        assert_eq!(plan(&archive, &backups, 2, &at(8_000)), "1:2 2");
        assert_eq!(Lineage::of(&archive, &backups, 2).segments().collect::<Vec<_>>(), Vec::from_iter(1..9));
    }

    #[test]
    fn a_time_before_a_recovery_is_on_the_abandoned_timeline() {
        let mut archive = archive(&[(1, 1..7), (40, 3..9)]);
        let backups = [backup(1, 2), backup(1, 5)];
        (2..40).for_each(|skipped| branch(&mut archive, skipped, 3, 7_000, false));
        branch(&mut archive, 40, 3, 7_000, true);
        assert_eq!(plan(&archive, &backups, 40, &at(6_000)), "1:5 current");
        assert_eq!(plan(&archive, &backups, 40, &at(8_000)), "1:2 40");
    }
}
