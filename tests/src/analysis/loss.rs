//! Counts the acknowledged rows that were lost.

use serde::{Deserialize, Serialize};

use crate::client::{Ack, Missing, Writer};
use crate::network::Host;
use crate::system::time::Timestamp;

/// Acknowledged rows that the final primary lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The total number of acknowledged rows.
    pub acked: usize,
    /// The number of lost rows.
    pub rows: usize,
    /// The number of lost rows that the multi-host writer wrote.
    #[serde(rename = "of_steady")]
    pub of_multi_host: usize,
    /// The acknowledgement times of the first and the last lost row.
    pub between: Option<(Timestamp, Timestamp)>,
    /// The nodes that acknowledged the lost rows.
    pub hosts: Vec<Host>,
}

/// Counts the acknowledged rows that are missing.
pub fn loss(acks: &[Ack], missing: &Missing) -> Loss {
    let lost: Vec<&Ack> = acks.iter().filter(|ack| missing.contains(&ack.id)).collect();
    let times = || lost.iter().map(|ack| ack.acked);
    let mut hosts: Vec<Host> = lost.iter().map(|ack| ack.host).collect();
    hosts.sort();
    hosts.dedup();
    Loss {
        acked: acks.len(),
        rows: lost.len(),
        of_multi_host: lost.iter().filter(|ack| ack.writer == Writer::MultiHost).count(),
        between: times().min().zip(times().max()),
        hosts,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::fixtures::{ack, acks};

    #[test]
    fn nothing_missing_is_no_loss() {
        let all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        assert_eq!(loss(&all, &Missing::new()), Loss { acked: 40, ..Loss::default() });
    }

    #[test]
    fn missing_rows_are_counted_by_writer_and_dated() {
        let all = [
            ack(Writer::MultiHost, 1, 1, 10),
            ack(Writer::Pinned, 1, 1, 20),
            ack(Writer::MultiHost, 2, 2, 30),
        ];
        let found = loss(&all, &Missing::from([10, 20]));
        assert_eq!((found.rows, found.of_multi_host, found.hosts), (2, 1, vec![Host(1)]));
        assert_eq!(found.between, Some((Timestamp(10_000), Timestamp(20_000))));
    }
}
