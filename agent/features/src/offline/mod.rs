//! Changes to the store while the cluster's agents are stopped: `primacy adopt`, `remove` and `rebuild-store`.

pub mod adopt;
mod former;
mod operator;
pub mod rebuild;
pub mod remove;

pub use operator::Operator;
