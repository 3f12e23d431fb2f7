//! One PostgreSQL: archive, rejoin, slots, storage, cascades and standby clusters.

pub(super) mod archive;
pub(super) mod full_disks;
pub(super) mod planned_losses;
pub(super) mod rejoin;
pub(super) mod restore;
pub(super) mod slot_copies;
pub(super) mod slots;
pub(super) mod standby_cluster;
pub(super) mod storage;
pub(super) mod topology;
