//! Cases in which a host of a cluster from `primacy init` changes its etcd program, its etcd data or its address.

mod addresses;
mod damage;
mod hosts;
mod joins;
mod versions;

use crate::cases::harness::Case;

pub(crate) const CASES: &[Case] = &[
    Case::full("managed-etcd-version-refused", versions::refused_steps),
    Case::full("managed-etcd-version-upgrade", versions::upgrade),
    Case::full("managed-etcd-version-recover", versions::recover),
    Case::full("managed-etcd-third-join-fails", joins::third_fails),
    Case::full("managed-etcd-join-voter-down", joins::voter_down),
    Case::full("managed-etcd-damaged", damage::replaced),
    Case::full("managed-etcd-damaged-two-hosts", damage::disputed),
    Case::full("managed-etcd-missing-volume", damage::missing_volume),
    Case::full("managed-etcd-new-address", addresses::three_hosts),
    Case::full("managed-etcd-new-address-two-hosts", addresses::two_hosts),
    Case::full("managed-etcd-new-address-all-hosts", addresses::all_hosts),
];
