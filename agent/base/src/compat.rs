//! Former exported items, kept for existing callers. Each module re-exports its own.

use crate::status::upstream::{DELAYED_FIELD, DelayStatus, ERROR_FIELD, UPSTREAM_FIELD, UpstreamStatus};
use crate::status::{MemberStatus, Shared, Topic};
use primacy_core::Node;
use serde::Deserialize as _;
use serde_json::{Value, json};

#[doc(hidden)]
#[deprecated(note = "use `MemberStatus::is_detached_by_design`")]
pub fn is_detached_by_design(status: &Value) -> bool {
    MemberStatus::deserialize(status).is_ok_and(|status| status.is_detached_by_design())
}

#[doc(hidden)]
impl<T: Clone> Topic<T> {
    #[deprecated(note = "use `writer`, whose result cannot be cloned")]
    #[track_caller]
    pub fn claim(&self) -> Shared<T> {
        self.writer().0
    }
}

#[doc(hidden)]
impl UpstreamStatus {
    #[deprecated(note = "use `published`")]
    pub fn fields(&self, delay: &DelayStatus, node: Option<&Node>) -> Vec<(&'static str, Value)> {
        let (following, is_delayed, error) = self.published(delay, node);
        let fields = [
            following.map(|following| (UPSTREAM_FIELD, json!(following))),
            is_delayed.then_some((DELAYED_FIELD, json!(true))),
            error.map(|error| (ERROR_FIELD, json!(error))),
        ];
        fields.into_iter().flatten().collect()
    }
}

#[cfg(test)]
#[allow(deprecated, reason = "these are the tested items")]
mod tests {
    use super::*;
    use crate::status::StatusHandle;

    #[test]
    fn a_clone_of_a_claimed_topic_writes_it() {
        let status = StatusHandle::new().0;
        let work = status.work.claim();
        work.clone().update(|work| work.activity = Some("starting"));
        assert_eq!(
            (work.get().activity, status.overview().work.activity),
            (Some("starting"), Some("starting"))
        );
    }

    #[test]
    fn only_a_standby_with_another_source_is_detached() {
        let with = |archive: bool| json!({"replication_state": "in archive recovery", "upstream": {"epoch": 1, "data_dir": 1, "archive": archive}});
        assert_eq!(
            [with(true), with(false), Value::Null].map(|it| is_detached_by_design(&it)),
            [true, false, false]
        );
    }
}
