//! Cases for storage layouts, full volumes and `primacy validate`.

mod host_files;
mod layouts;
mod space;
mod validate;

pub(crate) use layouts::private_debian_dirs;

use crate::cases::harness::Case;

pub(crate) const CASES: &[Case] = &[
    Case::full("mount_points", layouts::mount_points),
    Case::full("cluster_in_mount_point", layouts::cluster_in_mount_point),
    Case::full("parent_owned_by_root", layouts::parent_owned_by_root),
    Case::full("long_and_odd_paths", layouts::long_and_odd_paths),
    Case::full("debian_configuration", layouts::debian_configuration),
    Case::full("debian_adoption", layouts::debian_adoption),
    Case::full("host-files-survive", host_files::survive),
    Case::full("emptied-data-directory", host_files::emptied),
    Case::full("reinit_half_full", space::reinit_half_full),
    Case::full("reclone_waits_for_space", space::reclone_waits_for_space),
    Case::full("validate_like_the_agent", validate::validate_like_the_agent),
];
