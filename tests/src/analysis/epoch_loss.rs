//! Checks that data loss is limited to the rows that asynchronous replication may lose.
//!
//! Each epoch has its own timeline. A primary elected after a lease expired may lack only the last rows of
//! earlier epochs: no row may be missing if a row that was sent after its acknowledgement survived. After a
//! switchover or a restart of the same primary, no row may be missing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::client::{Ack, Missing};
use crate::lab::logs::Election;
use crate::network::Host;
use crate::system::time::Timestamp;

/// The acknowledged rows of one epoch that were lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochLoss {
    /// The epoch in which the rows were written.
    pub epoch: u32,
    /// The node that acknowledged the rows.
    pub host: Host,
    /// The number of lost rows.
    pub rows: usize,
    /// The acknowledgement time of the first lost row.
    pub from: Timestamp,
    /// The acknowledgement time of the last lost row.
    pub to: Timestamp,
    /// The WAL positions of the first and the last lost row.
    pub positions: (u64, u64),
    /// The asynchronous failover that explains the loss, if there was one.
    #[serde(rename = "lapse")]
    pub failover: Option<Election>,
    /// The number of lost rows that were acknowledged before a surviving row of the same epoch was sent.
    pub holes: usize,
}

impl EpochLoss {
    /// Describes the violation, if this loss is not allowed.
    pub fn problem(&self) -> Option<String> {
        let EpochLoss { epoch, host, rows, holes, .. } = self;
        if *holes > 0 {
            let subject = format!("{holes} of {rows} lost rows that {host} acknowledged in epoch {epoch}");
            return Some(format!("{subject} precede a surviving row"));
        }
        let subject = format!("{rows} rows lost that {host} acknowledged in epoch {epoch}");
        self.failover.is_none().then(|| format!("{subject}, without a failover"))
    }
}

/// Groups the lost rows by epoch, and matches each group with the failover in `elections` that explains it.
pub fn epoch_losses(acks: &[Ack], missing: &Missing, elections: &[Election]) -> Vec<EpochLoss> {
    let mut epochs: BTreeMap<u32, (Vec<&Ack>, Option<Timestamp>)> = BTreeMap::new();
    for ack in acks {
        let (lost, last_kept) = epochs.entry(ack.timeline).or_default();
        match missing.contains(&ack.id) {
            true => lost.push(ack),
            false => *last_kept = (*last_kept).max(Some(ack.sent)),
        }
    }
    let with_loss = epochs.iter().filter(|(_, (lost, _))| !lost.is_empty());
    let loss = |(epoch, (lost, last_kept)): (&u32, &(Vec<&Ack>, Option<Timestamp>))| {
        // Only an election up to the next epoch that has a surviving row can explain the loss, because all
        // later epochs descend from that one.
        let next = epochs.range(epoch + 1..).find(|(_, (_, kept))| kept.is_some()).map(|(next, _)| *next);
        let until = next.unwrap_or(u32::MAX);
        let between = |election: &&Election| election.epoch > *epoch && election.epoch <= until;
        let failover = elections.iter().filter(between).find(|election| election.eligibility == "listed");
        let times = || lost.iter().map(|ack| ack.acked);
        let positions = || lost.iter().map(|ack| ack.position);
        EpochLoss {
            epoch: *epoch,
            host: lost[0].host,
            rows: lost.len(),
            from: times().min().unwrap_or_default(),
            to: times().max().unwrap_or_default(),
            positions: (positions().min().unwrap_or_default(), positions().max().unwrap_or_default()),
            failover: failover.cloned(),
            holes: lost.iter().filter(|ack| last_kept.is_some_and(|sent| ack.acked <= sent)).count(),
        }
    };
    with_loss.map(loss).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::fixtures::{ack, acks};
    use crate::client::Writer;

    fn election(epoch: u32, host: u8, eligibility: &str) -> Election {
        Election { epoch, host: Host(host), eligibility: eligibility.into() }
    }

    /// h1 writes in epoch 1 until 1,000 ms, and h2 in epoch 2 from 3,000 ms.
    fn two_epochs() -> Vec<Ack> {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        all.extend(acks(Writer::MultiHost, 2, 2, 3_000..4_000));
        all
    }

    #[test]
    fn failover_may_lose_last_rows() {
        let found = epoch_losses(&two_epochs(), &Missing::from([950, 975]), &[election(2, 2, "listed")]);
        assert_eq!((found.len(), found[0].epoch, found[0].rows, found[0].holes), (1, 1, 2, 0));
        assert_eq!(found[0].problem(), None);
    }

    #[test]
    fn switchover_and_restart_may_lose_nothing() {
        for eligibility in ["handed_over", "leader", "first"] {
            let found = epoch_losses(&two_epochs(), &Missing::from([975]), &[election(2, 2, eligibility)]);
            let expected = "1 rows lost that h1 acknowledged in epoch 1, without a failover";
            assert_eq!(found[0].problem().as_deref(), Some(expected), "{eligibility}");
        }
    }

    #[test]
    fn detects_lost_row_before_surviving_row() {
        let found = epoch_losses(&two_epochs(), &Missing::from([900, 975]), &[election(2, 2, "listed")]);
        let expected = "1 of 2 lost rows that h1 acknowledged in epoch 1 precede a surviving row";
        assert_eq!(found[0].problem().as_deref(), Some(expected));
    }

    #[test]
    fn concurrent_rows_are_unordered() {
        let mut all = two_epochs();
        let kept = Ack { id: 1, sent: Timestamp(974_500), ..ack(Writer::Pinned, 1, 1, 980) };
        all.push(kept);
        let lost = Missing::from([975]);
        assert_eq!(epoch_losses(&all, &lost, &[election(2, 2, "listed")])[0].holes, 0);
        all.push(Ack { id: 2, sent: Timestamp(975_500), ..kept });
        assert_eq!(epoch_losses(&all, &lost, &[election(2, 2, "listed")])[0].holes, 1);
    }

    #[test]
    fn current_epoch_may_lose_nothing() {
        let found = epoch_losses(&two_epochs(), &Missing::from([3_975]), &[election(2, 2, "listed")]);
        assert!(found[0].problem().is_some());
    }

    #[test]
    fn failover_may_lose_whole_epoch_and_end_of_previous() {
        let mut all = two_epochs();
        all.extend(acks(Writer::MultiHost, 3, 3, 6_000..7_000));
        let lost: Missing = (3_000..4_000).step_by(25).chain([975]).collect();
        let elections = [election(2, 2, "handed_over"), election(3, 3, "listed")];
        let found = epoch_losses(&all, &lost, &elections);
        assert_eq!(found.iter().map(EpochLoss::problem).collect::<Vec<_>>(), [None, None]);
        // Rows of epoch 2 survived, and a switchover started it, so epoch 1 must be complete.
        let found = epoch_losses(&all, &Missing::from([975]), &elections);
        assert!(found[0].problem().is_some());
    }
}
