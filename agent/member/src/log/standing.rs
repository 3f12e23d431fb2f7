//! Keeps the errors in the log that still apply, for `primacy doctor` and the metrics.
//!
//! Every `tracing::error!` counts, in any crate. It stands for [`LIFETIME`], so an error that is repeated once a minute stands
//! as long as its cause. A lasting error that is logged only once has the field `standing = "KEY"`, and stands until
//! [`resolve`] is called with that key.

use super::format::push_field;
use crate::host::clock::now;
use primacy_core::{Span, Time};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const LIFETIME: Span = Span::secs(90);

/// The last error of each place in the code, which bounds the size.
static ERRORS: Mutex<BTreeMap<&'static str, Arc<Logged>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Logged {
    message: String,
    fields: String,
    key: Option<String>,
    at: Time,
}

fn lock() -> MutexGuard<'static, BTreeMap<&'static str, Arc<Logged>>> {
    ERRORS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The errors that stand at `now`.
pub fn errors(now: Time) -> Vec<String> {
    let errors: Vec<_> = lock().values().cloned().collect();
    let stands = |error: &&Arc<Logged>| error.key.is_some() || now < error.at + LIFETIME;
    errors.iter().filter(stands).map(|error| format!("{}{}", error.message, error.fields)).collect()
}

/// Whether an error with this key stands.
pub fn has(key: &str) -> bool {
    lock().values().any(|error| error.key.as_deref() == Some(key))
}

/// Ends the errors that were logged with this key.
pub fn resolve(key: &str) {
    lock().retain(|_, error| error.key.as_deref() != Some(key));
}

/// The part of the log that records errors.
pub(super) struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() == Level::ERROR {
            let mut error = Logged { at: now(), ..Logged::default() };
            event.record(&mut error);
            lock().insert(event.metadata().name(), Arc::new(error));
        }
    }
}

impl Visit for Logged {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            "standing" => self.key = Some(value.to_owned()),
            name => push_field(&mut self.fields, name, value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn an_error_stands_until_it_expires_or_is_resolved() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(Recorder), || {
            (1..=3).for_each(|attempt| tracing::error!(attempt, "repeated"));
            tracing::error!(standing = "test", "lasting");
            tracing::warn!("harmless");
        });
        assert_eq!(errors(now()), ["repeated attempt=3", "lasting"]);
        assert_eq!(errors(now() + LIFETIME), ["lasting"]);
        resolve("test");
        assert!(errors(now() + LIFETIME).is_empty() && !has("test"));
    }
}
