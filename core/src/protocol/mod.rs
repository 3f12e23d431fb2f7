//! The values that cross the core's boundary: inputs, effects, events, store records and status.

pub(crate) mod conditions;
pub(crate) mod event;
mod event_fields;
mod event_standby_text;
mod event_text;
pub(crate) mod input;
pub(crate) mod inquiry;
pub(crate) mod instance;
pub(crate) mod obstacle;
pub(crate) mod operation;
pub(crate) mod output;
pub(crate) mod peer;
pub(crate) mod quorum;
pub(crate) mod records;
pub(crate) mod status;
pub(crate) mod timer;
pub(crate) mod transaction;
pub(crate) mod view;
pub(crate) mod visitor;
