//! Clusters that are set up as Patroni's users have theirs: three members and one etcd on one host.

mod answers;
mod cluster;
mod daily;
mod figures;
mod moved;
mod sample;

pub use daily::try_samples;
pub use figures::measure;
pub use moved::there_and_back;
