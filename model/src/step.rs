//! The transition relation that both checkers and the Explorer share.

use crate::canon::canonicalise;
use primacy_sim::world::event::{Event, Fault};
use primacy_sim::world::{StepOutput, World};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// One transition, as a goal's predicate sees it.
pub(crate) struct Step<'a> {
    /// The state before the event.
    pub before: &'a World,
    /// The event.
    pub event: &'a Event,
    /// The state after the event.
    pub after: &'a World,
    /// The step's output.
    pub output: &'a StepOutput,
}

/// The result of applying an event.
pub(crate) enum Next {
    /// The successor state in canonical form, and the step's output.
    World(Box<World>, StepOutput),
    /// The event was not enabled.
    Nothing,
    /// A node's assertion failed with this message.
    Assertion(String),
}

/// Applies an event to a clone of the world. The `simultaneous` faults follow in the same step, and do not count
/// against the world's bounds.
pub(crate) fn next(before: &World, event: &Event, simultaneous: &[Fault]) -> Next {
    let step = || {
        let (mut after, mut output) = (Box::new(before.clone()), StepOutput::default());
        if !after.apply(event, &mut output) {
            return None;
        }
        for fault in simultaneous {
            after.apply(&Event::Fault(*fault), &mut output);
        }
        match event {
            // A model applies a new setting in place. That is an operator's action, so it does not use up a fault.
            Event::Fault(Fault::TtlChanged(host) | Fault::ModeChanged(host))
                if after.setup.remote_site() != Some(*host) =>
            {
                after.reload_config(*host, &mut output)
            }
            _ => after.count_event(event),
        }
        canonicalise(&mut after);
        Some((after, output))
    };
    match catch_panic(step) {
        Ok(Some((after, output))) => Next::World(after, output),
        Ok(None) => Next::Nothing,
        Err(description) => Next::Assertion(description),
    }
}

/// Calls `work` and turns a panic into its message.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("panic without a message").to_owned()
    })
}
