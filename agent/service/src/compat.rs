//! Former exported items, kept for existing callers. Each module re-exports its own.

#![allow(deprecated, reason = "these items use each other")]

pub mod unreplicated {
    use crate::control::unreplicated::describe;
    use crate::status::MemberStatus;
    use serde::Deserialize as _;
    use serde_json::Value;

    #[doc(hidden)]
    #[deprecated(note = "use `MemberStatus::losses`")]
    pub fn is_unknown(primary: &Value) -> bool {
        primary["primacy"]["losses_unknown"] == true
    }

    #[doc(hidden)]
    #[deprecated(note = "use `MemberStatus::losses`")]
    pub fn uncopied_slots(primary: &Value) -> Vec<&str> {
        primary["unreplicated_slots"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `MemberStatus::unready_copies`")]
    pub fn unready_copies<'a>(primary: &'a Value, standby: &Value) -> Vec<&'a str> {
        let status = read(primary);
        let unready = status.unready_copies(Some(&read(standby)));
        keys(&primary["logical_slots"]).filter(|slot| unready.contains(slot)).collect()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `MemberStatus::losses`")]
    pub fn with_unlogged_tables(primary: &Value) -> Vec<&str> {
        keys(&primary["unlogged_tables"]).collect()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `describe`")]
    pub fn warnings(primary: &Value, candidates: &[(&str, &Value)]) -> Vec<String> {
        let standbys: Vec<_> = candidates.iter().map(|(name, status)| (*name, read(status))).collect();
        let mut status = read(primary);
        // This function has never warned about an agent that omits the field.
        status.primacy.losses_unknown = Some(is_unknown(primary));
        describe(&status, &Vec::from_iter(standbys.iter().map(|(name, status)| (*name, status))))
    }

    fn read(status: &Value) -> MemberStatus {
        MemberStatus::deserialize(status).unwrap_or_default()
    }

    fn keys(object: &Value) -> impl Iterator<Item = &str> {
        object.as_object().into_iter().flatten().map(|(name, _)| name.as_str())
    }

    #[test]
    fn losses_are_read_from_json() {
        let primary = serde_json::json!({"logical_slots": {"cdc": "ready", "gone": "lost"}, "unlogged_tables": {"app": 2},
            "unreplicated_slots": ["own"]});
        assert_eq!((uncopied_slots(&primary), with_unlogged_tables(&primary)), (vec!["own"], vec!["app"]));
        assert_eq!(
            [&Value::Null, &primary].map(|standby| unready_copies(&primary, standby)),
            [vec!["cdc"], vec![]]
        );
        assert_eq!(warnings(&primary, &[("b", &Value::Null)]).len(), 3);
        assert_eq!(warnings(&serde_json::json!({"primacy": {"losses_unknown": true}}), &[]).len(), 1);
    }
}

pub mod rolling {
    use crate::config::{STORE, Settings};
    use crate::control::failure::{Code, Failure};
    use crate::procedure::{command, rolling};
    use crate::store::StoreClient;
    use crate::store::directory::Contents;
    use crate::store::snapshot::Snapshot;
    use primacy_core::policy::procedure::Restart;
    use serde_json::Value;
    use std::collections::BTreeSet;
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    pub use crate::procedure::rolling::automatic;

    const RETRY_DELAY: Duration = Duration::from_millis(300);

    #[deprecated(note = "use `primacy_core::policy::procedure::Selection`")]
    #[derive(Clone, Debug, Default)]
    pub struct Selection {
        pub names: Option<BTreeSet<String>>,
        pub pending: bool,
        pub older_than: Option<String>,
    }

    #[deprecated(note = "use `control::failure::Failure`")]
    #[derive(Debug)]
    pub struct Stopped {
        pub reason: String,
        pub outcome_unknown: bool,
    }

    impl From<String> for Stopped {
        fn from(reason: String) -> Stopped {
            Stopped { reason, outcome_unknown: false }
        }
    }

    /// A rolling restart whose steps the caller sends to the members, so that it ends with the caller.
    #[deprecated(note = "use `procedure::rolling::run`")]
    pub struct Rollout<'a> {
        store: &'a StoreClient,
        settings: &'a Settings,
        goal: Restart,
    }

    impl<'a> Rollout<'a> {
        pub fn new(
            store: &'a StoreClient,
            settings: &'a Settings,
            selection: Selection,
            timeout: Duration,
        ) -> Rollout<'a> {
            let mut goal = Restart::default();
            goal.timeout = timeout.as_millis().div_ceil(1_000).try_into().unwrap_or(u32::MAX);
            Selection {
                names: goal.selection.names,
                pending: goal.selection.pending,
                older_than: goal.selection.older_than,
            } = selection;
            Rollout { store, settings, goal }
        }

        /// Runs to the end, passes each step to `report`, and returns the number of steps.
        pub async fn run(&mut self, report: impl Fn(&str)) -> Result<usize, Stopped> {
            let stopped =
                |Failure(code, reason)| Stopped { reason, outcome_unknown: matches!(code, Code::Unknown) };
            let contents = self.read().await?;
            command::require_none(&contents).map_err(stopped)?;
            let (ended, steps) =
                rolling::run_over_rest(self.store, self.settings, &contents, self.goal.clone(), report).await;
            self.goal = ended.goal;
            ended.result.map(|()| steps).map_err(stopped)
        }

        async fn read(&self) -> Result<Contents, String> {
            let began = Instant::now();
            loop {
                match Snapshot::read(self.store).await {
                    Ok(snapshot) => return Ok(snapshot.contents),
                    Err(error) if began.elapsed().as_secs() >= self.goal.timeout.into() => {
                        return Err(format!("{STORE} cannot be read: {error}"));
                    }
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        }
    }

    #[deprecated(note = "use `procedure::rolling::lowered_limits`")]
    pub fn lowered_limits(pending: &Value) -> Vec<bool> {
        pending.as_object().map(rolling::lowered_limits).unwrap_or_default()
    }
}
