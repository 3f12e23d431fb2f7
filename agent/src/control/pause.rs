//! A pause of the whole cluster, as the dynamic configuration says it: Patroni's `pause`, and beside it until when, and why.
//!
//! Whoever gets there first takes a pause away whose end has come. What it means to a node is the core's matter.

use crate::config::pause::{REASON, UNTIL, details as described, without};
use crate::config::{Section, parse_time};
use crate::status::StatusHandle;
use crate::store::StoreClient;
use crate::store::directory::Directory;
use crate::store::dynamic_config::{Change, ChangeError as Refusal, Stored, change};
use jiff::Timestamp;
use primacy_core::Command;
use std::time::Duration;
use tokio::time::timeout;

/// Between two looks at the calendar.
const LOOK: Duration = Duration::from_secs(1);

fn is_over(dynamic: &Section, now: Timestamp) -> bool {
    let until = described(dynamic).and_then(|(until, _)| parse_time(until?).ok());
    until.is_some_and(|until| until <= now)
}

/// Tells the node of pauses, and ends them in time.
pub struct Pause {
    /// The store.
    pub client: StoreClient,
    /// See [`Directory`].
    pub directory: Directory,
    /// See [`StatusHandle`].
    pub board: StatusHandle,
}

impl Pause {
    /// Goes on for as long as the agent does. `known` is what the node was told when it began. Nothing else in the configuration keeps
    /// a node from hearing of a pause.
    pub async fn run(self, mut known: bool) {
        let mut dynamic = self.directory.lock().dynamic.subscribe();
        dynamic.mark_changed();
        loop {
            // Without a change it is only looked at the calendar.
            let _ = timeout(LOOK, dynamic.changed()).await;
            let Some(Stored { section, revision }) = dynamic.borrow_and_update().clone() else { continue };
            let wanted = described(&section).is_some();
            if std::mem::replace(&mut known, wanted) != wanted {
                self.board.send(Command::Pause(wanted));
            }
            if let Some(after) = tidied(&section, Timestamp::now()) {
                let change =
                    change(&self.client, Change::Replace(after, Some(revision)), async |_, _| Ok(()));
                // Others do the same.
                if let Err(why) = change.await
                    && why != Refusal::Conflict
                {
                    tracing::warn!(%why, "a pause that is over stays in the dynamic configuration");
                }
            }
        }
    }
}

/// The dynamic configuration without a pause that is over by now, or without what was said of one that somebody has ended; none if
/// it is fine as it is.
fn tidied(dynamic: &Section, now: Timestamp) -> Option<Section> {
    let left = described(dynamic).is_none() && [UNTIL, REASON].iter().any(|key| dynamic.contains_key(*key));
    (left || is_over(dynamic, now)).then(|| without(dynamic.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::patch;
    use crate::config::pause::{PAUSE, clear_details as forget_the_last, disable as end, enable as begin};
    use serde_json::{Value, json};

    fn section<const N: usize>(pairs: [(&str, Value); N]) -> Section {
        pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    #[test]
    fn a_pause_ends_when_it_was_said_to_and_the_next_one_does_not() {
        let until: Timestamp = "2026-12-24T03:00:00Z".parse().expect("a time");
        let mut dynamic = Section::new();
        let mut change = |with: Section| {
            forget_the_last(&mut dynamic, &with);
            patch(&mut dynamic, with);
            dynamic.clone()
        };
        let begun = change(begin(Some(until), Some("new kernels")));
        assert_eq!(described(&begun), Some((Some("2026-12-24T03:00:00Z"), Some("new kernels"))));
        let seconds = |n| until + jiff::SignedDuration::from_secs(n);
        assert_eq!([-1, 0].map(|n| is_over(&begun, seconds(n))), [false, true]);
        assert_eq!(change(end()), Section::new());
        let patronis = change(section([(PAUSE, json!(true))]));
        assert_eq!((described(&patronis), is_over(&patronis, seconds(1))), (Some((None, None)), false));
        assert_eq!(tidied(&begun, seconds(-1)), None);
        assert_eq!(tidied(&begun, seconds(0)), Some(Section::new()));
        let ended = section([(PAUSE, json!(false)), (REASON, json!("new kernels")), ("ttl", json!(5))]);
        assert_eq!(tidied(&ended, seconds(-1)), Some(section([("ttl", json!(5))])));
    }
}
