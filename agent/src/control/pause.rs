//! A pause of the whole cluster, as the dynamic configuration says it: Patroni's `pause`, and beside it until when, and why.
//!
//! Whoever gets there first takes a pause away whose end has come. What it means to a node is the core's matter.

use crate::control::switchover;
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use crate::store::dynamic::{Change, Refusal, Section, Stored, change};
use crate::store::records::Paths;
use jiff::Timestamp;
use primacy_core::Command;
use primacy_etcd::Client;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// Whether there is one.
pub const PAUSE: &str = "pause";
/// When it ends by itself.
pub const UNTIL: &str = "pause_until";
/// Why there is one, for people.
pub const REASON: &str = "pause_reason";

/// Between two looks at the calendar.
const LOOK: Duration = Duration::from_secs(1);

/// What to change for a pause to begin.
pub fn begin(until: Option<Timestamp>, reason: Option<&str>) -> Section {
    let until = until.map(|until| until.to_string());
    section([(PAUSE, json!(true)), (UNTIL, json!(until)), (REASON, json!(reason))])
}

/// And to end.
pub fn end() -> Section {
    section([(PAUSE, Value::Null)])
}

fn section<const N: usize>(pairs: [(&str, Value); N]) -> Section {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// A dynamic configuration without any of this.
pub fn without(mut dynamic: Section) -> Section {
    dynamic.retain(|key, _| ![PAUSE, UNTIL, REASON].contains(&key.as_str()));
    dynamic
}

/// What was said of the last pause doesn't hold for the next one: Patroni's tools know nothing of it.
pub fn forget_the_last(known: &mut Section, with: &Section) {
    if with.contains_key(PAUSE) {
        for key in [UNTIL, REASON] {
            known.shift_remove(key);
        }
    }
}

/// Until when there is a pause, and why, as far as that was said; none if there is no pause.
pub fn described(dynamic: &Section) -> Option<(Option<&str>, Option<&str>)> {
    let text = |key: &str| dynamic.get(key).and_then(Value::as_str);
    (dynamic.get(PAUSE) == Some(&json!(true))).then(|| (text(UNTIL), text(REASON)))
}

fn is_over(dynamic: &Section, now: Timestamp) -> bool {
    let until = described(dynamic).and_then(|(until, _)| switchover::time(until?).ok());
    until.is_some_and(|until| until <= now)
}

/// Tells the node of pauses, and ends them in time.
pub struct Pause {
    /// The store.
    pub client: Client,
    /// Where its keys are.
    pub paths: Paths,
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
                let change = change(
                    &self.client,
                    &self.paths,
                    Change::Replace(after, Some(revision)),
                    async |_, _| Ok(()),
                );
                // Others do the same.
                if let Err(why) = change.await
                    && why != Refusal::Raced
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
    use crate::store::dynamic::patch;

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
