//! Applies `primacy.kill_budget`, the time allowed for killing all PostgreSQL processes, and lengthens
//! timeouts in proportion to `ttl` so that a slow etcd can be used.

use super::errors::Errors;
use super::time::parse_duration;
use primacy_core::{Config, Span};

/// The default `ttl`: the duration of the leader lease.
pub const TTL_SECONDS: u64 = 5;

const KILL_BUDGET_MIN: Span = Span::millis(500);
/// The most that a long `ttl` adds to the timeout of a store request.
const REQUEST_EXTRA_MAX: Span = Span::millis(4_000);
/// The most that a long `ttl` adds to the waits of an election. They lengthen a failover even if etcd is
/// fast.
const ELECTION_EXTRA_MAX: Span = Span::millis(800);

/// Lengthens the core's timeouts for a long `ttl`, and applies `kill_budget`. With the default `ttl` and no
/// `kill_budget`, nothing changes.
pub(super) fn apply(core: &mut Config, kill_budget: Option<&str>, errors: &mut Errors) {
    // The timeouts grow by 160 ms for each second by which `ttl` exceeds its default.
    let extra = Span(core.ttl.0.saturating_sub(Span::secs(TTL_SECONDS).0) * 16 / 100);
    core.store_timeout = core.store_timeout + extra.min(REQUEST_EXTRA_MAX);
    let extra = extra.min(ELECTION_EXTRA_MAX);
    core.election_window = core.election_window + extra;
    core.handover_timeout = core.handover_timeout + extra;
    if core.suspect_after > Span::ZERO {
        // Two consecutive heartbeats must fit into `suspect_after`, and each takes longer on a slow etcd.
        core.suspect_after = core.suspect_after + extra;
    }
    let Some(text) = kill_budget else { return };
    match parse(text).filter(|budget| *budget >= KILL_BUDGET_MIN) {
        None => errors.push(format!(
            "primacy.kill_budget: expected 500ms or more, such as 1500ms or 2s, found {text:?}"
        )),
        Some(budget)
            if core.validate().is_ok()
                && (Config { stop_budget: budget.min(core.lease_duration()), ..core.clone() })
                    .validate()
                    .is_err() =>
        {
            errors.push(format!("primacy.kill_budget: {budget} leaves too little of a ttl of {} to renew the lease; lower it or raise bootstrap.dcs.ttl", core.ttl));
        }
        Some(budget) => core.stop_budget = budget,
    }
}

fn parse(text: &str) -> Option<Span> {
    match text.strip_suffix("ms") {
        Some(number) => number.trim().parse::<u64>().ok()?.checked_mul(1_000).map(Span),
        None => parse_duration(text)?.as_micros().try_into().ok().map(Span),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(ttl: u64, budget: Option<&str>) -> Result<Config, String> {
        let mut core = Config::new("a".into(), Span::secs(ttl));
        let mut errors = Errors::default();
        apply(&mut core, budget, &mut errors);
        errors.0.pop().map_or(Ok(core), Err)
    }

    #[test]
    fn timeouts_grow_with_ttl_and_stay_valid() {
        assert_eq!(applied(5, None), Ok(Config::new("a".into(), Span::secs(5))));
        assert_eq!(applied(10, None).unwrap().store_timeout, Span::millis(1_200));
        (5..=3_600).for_each(|ttl| assert_eq!(applied(ttl, None).unwrap().validate(), Ok(())));
    }

    #[test]
    fn the_kill_budget_must_fit_the_ttl() {
        assert_eq!(applied(5, Some("1500ms")).unwrap().stop_budget, Span::millis(1_500));
        assert_eq!(applied(10, Some("3")).unwrap().stop_budget, Span::secs(3));
        for (text, remedy) in
            [("3s", "raise"), ("9d", "raise"), ("0", "500ms"), ("soon", "500ms"), ("-1s", "500ms")]
        {
            assert!(applied(5, Some(text)).unwrap_err().contains(remedy), "{text}");
        }
    }
}
