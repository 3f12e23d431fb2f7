//! A switchover at a time to come: Patroni's key `failover`, which its tools show, write and remove. One without a time is due
//! at once: patronictl writes that where it reaches no agent.
//!
//! Whoever leads begins it. It takes the key away first, so it is begun once or never; and not at all if another member leads
//! than the one it was meant for, or if nobody could begin it in time.

use crate::api::switchover;
use crate::host::clock::now;
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use crate::store::records::Paths;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use primacy_core::{Name, Node};
use primacy_etcd::{Client, Compare, Error, Instant, Is, KeyValue, Keys, Op};
use serde_json::{Value, json};
use std::fmt;
use std::time::Duration;
use tokio::time::timeout;

/// Between two looks at the calendar.
const LOOK: Duration = Duration::from_millis(500);

/// The time for one request.
const PATIENCE: Duration = Duration::from_secs(2);

/// Nobody counts on one any more that is later than this.
const LATE_SECONDS: i64 = 30;

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledSwitchover {
    /// Who leads until then; whoever it is if none is named.
    pub leader: Option<String>,
    /// Who shall lead; the best member if none is named.
    pub candidate: Option<String>,
    /// When; at once if that isn't said.
    pub at: Option<Timestamp>,
    /// The revision of the key.
    pub revision: i64,
}

impl ScheduledSwitchover {
    /// Reads the value of the key. One that names nobody is what Patroni leaves there.
    pub fn of(entry: &KeyValue) -> Option<ScheduledSwitchover> {
        let value: Value = serde_json::from_slice(&entry.value).ok()?;
        let text = |field: &str| value[field].as_str().filter(|text| !text.is_empty());
        let at = match text("scheduled_at") {
            Some(at) => Some(at.parse().ok()?),
            None => None,
        };
        let [leader, candidate] = ["leader", "member"].map(|field| text(field).map(str::to_owned));
        let names = leader.is_some() || candidate.is_some();
        names.then_some(ScheduledSwitchover { leader, candidate, at, revision: entry.mod_revision })
    }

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

impl fmt::Display for ScheduledSwitchover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            Some(at) => write!(f, "the switchover planned for {at}"),
            None => f.write_str("the switchover that etcd asked for"),
        }
    }
}

/// A time as people write it, by the clock of this host if it has no offset of its own.
///
/// # Errors
/// If it is none.
pub fn time(text: &str) -> Result<Timestamp, String> {
    let local = || text.parse::<DateTime>().and_then(|time| time.to_zoned(TimeZone::system()));
    let time = text.parse().or_else(|_| local().map(|time| time.timestamp()));
    time.map_err(|_| "expected a time such as 2026-12-24T03:00 or 2026-12-24T03:00+01:00".to_owned())
}

/// The same, of one that hasn't passed.
///
/// # Errors
/// If it is none, or has.
pub fn time_to_come(text: &str) -> Result<Timestamp, String> {
    time(text)?.gt(&Timestamp::now()).then(|| time(text)).ok_or("that time has passed")?
}

/// Writes it in the place of any other.
///
/// # Errors
/// It isn't known whether it was written, or it surely wasn't, as the words say.
pub async fn plan(
    client: &Client,
    paths: &Paths,
    leader: &str,
    candidate: Option<&str>,
    at: Timestamp,
) -> Result<(), Error> {
    let value = json!({"leader": leader, "member": candidate, "scheduled_at": at.to_string()});
    let put = client.put(paths.mirror("failover"), value.to_string(), None, Instant::now() + PATIENCE);
    put.await.map(drop)
}

/// What is planned at this moment.
///
/// # Errors
/// The store doesn't answer.
pub async fn read(client: &Client, paths: &Paths) -> Result<Option<ScheduledSwitchover>, Error> {
    let read = client.read(Keys::one(paths.mirror("failover")), Instant::now() + PATIENCE).await?;
    Ok(read.entries.first().and_then(ScheduledSwitchover::of))
}

/// Takes it away; says whether it was still there.
///
/// # Errors
/// It isn't known whether it was taken away, or it surely wasn't.
pub async fn remove(client: &Client, paths: &Paths, planned: &ScheduledSwitchover) -> Result<bool, Error> {
    let key = paths.mirror("failover");
    let same = Compare::mod_revision(key.clone(), Is::Equal, planned.revision);
    let done = client
        .txn(vec![same], vec![Op::delete(Keys::one(key))], Vec::new(), Instant::now() + PATIENCE)
        .await?;
    Ok(done.succeeded)
}

/// Begins it when its time has come.
pub struct SwitchoverScheduler {
    /// The store.
    pub client: Client,
    /// Where its keys are.
    pub paths: Paths,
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
        let written = self.directory.lock().planned_anew.clone();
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
        let planned = self.directory.lock().planned.clone();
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
        match remove(&self.client, &self.paths, &planned).await {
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
    use crate::store::tests::{Etcd, paths};
    use primacy_core::Command;
    use primacy_core::effect::Reply;

    fn at(text: &str) -> Timestamp {
        text.parse().expect("a time")
    }

    fn planned(value: &str) -> Option<ScheduledSwitchover> {
        let (key, value) = (Vec::new(), value.into());
        ScheduledSwitchover::of(&KeyValue {
            key,
            value,
            create_revision: 1,
            mod_revision: 1,
            version: 1,
            lease: None,
        })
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

    #[test]
    fn a_time_without_an_offset_is_that_of_this_host() {
        let zoned = at("2026-12-21T08:00Z").to_zoned(TimeZone::system());
        assert_eq!(time(&zoned.datetime().to_string()), Ok(zoned.timestamp()));
        assert_eq!(time("2026-12-21T08:00+02:00"), Ok(at("2026-12-21T06:00Z")));
        assert!(time("at noon").is_err());
    }

    #[tokio::test]
    async fn a_plan_is_carried_out_once() {
        let etcd = Etcd::start().await;
        let (client, paths) = (etcd.client(), paths());
        let (board, mut commands) = StatusHandle::new();
        let planner = SwitchoverScheduler {
            client: client.clone(),
            paths: paths.clone(),
            me: "a".into(),
            board,
            directory: Directory::default(),
        };
        plan(&client, &paths, "a", Some("b"), Timestamp::now()).await.expect("written");
        let planned = read(&client, &paths).await.expect("an answer");
        planner.directory.lock().planned.clone_from(&planned);
        let mut memory = Memory::default();
        planner.look(&mut memory, || false).await;
        assert!(commands.try_recv().is_err(), "nobody leads here");

        let answered = async {
            let (command, reply) = commands.recv().await.expect("a command");
            assert_eq!(command, Command::Switchover { to: Some("b".into()) });
            reply.send(Reply::SwitchedTo("b".into())).expect("somebody waits");
        };
        tokio::join!(planner.look(&mut memory, || true), answered);
        assert_eq!(read(&client, &paths).await.expect("an answer"), None);
        // The news of that are late.
        planner.look(&mut memory, || true).await;
        planner.directory.lock().planned = None;
        planner.look(&mut memory, || true).await;
        assert!(commands.try_recv().is_err());
        let told =
            planner.board.events.listen(None, false).expect("room").next().await.expect("not too slow");
        assert_eq!(told.map(|lines| lines.lines().count()), Some(1), "it is begun and told of once");
    }
}
