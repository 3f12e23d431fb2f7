//! A switchover at a time to come: Patroni's key `failover`, which its tools show, write and remove. One without a time is due
//! at once: patronictl writes that where it reaches no agent.
//!
//! Whoever leads begins it. It takes the key away first, so it is begun once or never; and not at all if another member leads
//! than the one it was meant for, or if nobody could begin it in time.

use crate::api::switchover;
use crate::host::clock::now;
use crate::status::StatusHandle;
use crate::store::StoreClient;
use crate::store::directory::Directory;
pub use crate::store::switchover::{ScheduledSwitchover, read, remove, schedule as plan};
use jiff::{SignedDuration, Timestamp};
use primacy_core::{Name, Node};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Between two looks at the calendar.
const LOOK: Duration = Duration::from_millis(500);

/// Nobody counts on one any more that is later than this.
const LATE_SECONDS: i64 = 30;

impl ScheduledSwitchover {
    /// Whether `me`, who leads, has to begin it or to drop it.
    fn is_due(&self, me: &Name, now: Timestamp) -> bool {
        self.at.is_none_or(|at| at <= now) || self.is_for_another(me)
    }

    fn is_for_another(&self, me: &Name) -> bool {
        self.leader.as_deref().is_some_and(|leader| leader != me.as_str())
    }

    /// Why it is dropped, if so. It has been there for so long, as far as is known.
    fn refusal(&self, me: &Name, now: Timestamp, age: Duration) -> Option<String> {
        if self.is_for_another(me) {
            return Some(format!("{me} leads by now"));
        }
        let late = match self.at {
            Some(at) => now.duration_since(at) > SignedDuration::from_secs(LATE_SECONDS),
            None => age.as_secs() > LATE_SECONDS.unsigned_abs(),
        };
        late.then(|| "nobody could begin it then".to_owned())
    }
}

/// Begins it when its time has come.
pub struct SwitchoverScheduler {
    /// The store.
    pub client: StoreClient,
    /// This member.
    pub me: Name,
    /// See [`StatusHandle`].
    pub board: StatusHandle,
    /// See [`Directory`].
    pub directory: Directory,
}

/// What an agent remembers between two looks.
#[derive(Default)]
struct Memory {
    /// Taken away, perhaps.
    doubtful: Option<ScheduledSwitchover>,
    /// The revision that was seen last, and since when.
    seen: Option<(i64, Instant)>,
}

impl SwitchoverScheduler {
    /// Goes on for as long as the agent does.
    pub async fn run(self) {
        let mut memory = Memory::default();
        let written = self.directory.lock().switchover_changed.clone();
        loop {
            let _ = timeout(LOOK, written.notified()).await;
            self.look(&mut memory, || {
                let leads = |node: &Node| node.is_primary(now()) && !node.is_paused();
                self.board.lock().node.as_ref().is_some_and(leads)
            })
            .await;
        }
    }

    async fn look(&self, memory: &mut Memory, leads: impl Fn() -> bool) {
        let planned = self.directory.lock().switchover.clone();
        if let Some(gone) = memory.doubtful.take_if(|doubtful| planned.as_ref() != Some(doubtful)) {
            self.tell(&gone, "not begun: the store failed in that moment");
        }
        let Some(planned) = planned else { return };
        if memory.seen.is_none_or(|(revision, _)| revision != planned.revision) {
            memory.seen = Some((planned.revision, Instant::now()));
        }
        let age = memory.seen.map_or(Duration::ZERO, |(_, since)| since.elapsed());
        if !leads() || !planned.is_due(&self.me, Timestamp::now()) {
            return;
        }
        match remove(&self.client, &planned).await {
            Ok(true) => memory.doubtful = None,
            // It is another one by now, or gone, and that is about to be heard of.
            Ok(false) => return,
            Err(error) => {
                tracing::warn!(%error, "{planned} can't be begun yet");
                memory.doubtful = error.may_be_applied().then_some(planned).or(memory.doubtful.take());
                return;
            }
        }
        let refusal = planned.refusal(&self.me, Timestamp::now(), age);
        // That may have taken long.
        let refusal = refusal.or_else(|| (!leads()).then(|| format!("{} doesn't lead any more", self.me)));
        let outcome = match refusal {
            Some(why) => format!("not begun: {why}"),
            None => {
                let candidate = planned.candidate.as_deref();
                switchover::begin(&self.board, Some(self.me.as_str()), candidate).await.1
            }
        };
        self.tell(&planned, &outcome);
    }

    fn tell(&self, planned: &ScheduledSwitchover, outcome: &str) {
        let sentence = format!("{planned}: {outcome}");
        tracing::info!("{sentence}");
        self.board.events.emit("planned", &sentence, &json!({}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::TestStore as Etcd;
    use primacy_core::Command;
    use primacy_core::effect::Reply;

    fn at(text: &str) -> Timestamp {
        text.parse().expect("a time")
    }

    fn planned(value: &str) -> Option<ScheduledSwitchover> {
        ScheduledSwitchover::decode(value.as_bytes(), 1)
    }

    #[test]
    fn one_that_is_late_or_for_another_leader_is_dropped() {
        let planned =
            planned(r#"{"leader": "a", "scheduled_at": "2026-12-21T08:00:00+00:00"}"#).expect("a plan");
        let refused = |me: &str, now: &str| {
            let (me, now) = (Name::from(me), at(now));
            planned
                .is_due(&me, now)
                .then(|| planned.refusal(&me, now, Duration::from_secs(9_999)).unwrap_or_default())
        };
        assert_eq!(refused("a", "2026-12-21T07:59:59Z"), None);
        assert_eq!(refused("a", "2026-12-21T09:00:30+01:00").as_deref(), Some(""));
        assert_eq!(refused("a", "2026-12-21T08:00:31Z").as_deref(), Some("nobody could begin it then"));
        assert_eq!(refused("b", "2026-12-21T07:00:00Z").as_deref(), Some("b leads by now"));
    }

    #[test]
    fn what_patronictl_writes_where_it_reaches_no_agent_counts_at_once() {
        let order = planned(r#"{"member": "b"}"#).expect("an order");
        let refused = |seconds| order.refusal(&"a".into(), Timestamp::MAX, Duration::from_secs(seconds));
        assert!(order.is_due(&"a".into(), Timestamp::MIN));
        assert_eq!((refused(30).is_some(), refused(31).is_some()), (false, true));
        for nothing in
            ["", "{}", r#"{"leader": "", "member": ""}"#, r#"{"leader": "a", "scheduled_at": "noon"}"#]
        {
            assert_eq!(planned(nothing), None, "{nothing}");
        }
    }

    #[tokio::test]
    async fn a_plan_is_carried_out_once() {
        let etcd = Etcd::start().await;
        let client = etcd.client();
        let (board, mut commands) = StatusHandle::new();
        let planner = SwitchoverScheduler {
            client: client.clone(),
            me: "a".into(),
            board,
            directory: Directory::default(),
        };
        plan(&client, "a", Some("b"), Timestamp::now()).await.expect("written");
        let planned = read(&client).await.expect("an answer");
        planner.directory.lock().switchover.clone_from(&planned);
        let mut memory = Memory::default();
        planner.look(&mut memory, || false).await;
        assert!(commands.try_recv().is_err(), "nobody leads here");

        let answered = async {
            let (command, reply) = commands.recv().await.expect("a command");
            assert_eq!(command, Command::Switchover { to: Some("b".into()) });
            reply.send(Reply::SwitchedTo("b".into())).expect("somebody waits");
        };
        tokio::join!(planner.look(&mut memory, || true), answered);
        assert_eq!(read(&client).await.expect("an answer"), None);
        // The news of that are late.
        planner.look(&mut memory, || true).await;
        planner.directory.lock().switchover = None;
        planner.look(&mut memory, || true).await;
        assert!(commands.try_recv().is_err());
        let told =
            planner.board.events.listen(None, false).expect("room").next().await.expect("not too slow");
        assert_eq!(told.map(|lines| lines.lines().count()), Some(1), "it is begun and told of once");
    }
}
