//! Cases for `primacy init`, `join`, `token`, `setup-proxy` and `playground`, and for certificate renewal.

mod bad_input;
pub(super) mod container;
mod lifecycle;
mod member;
mod playground;
mod proxy;
mod sizing;

use crate::cases::harness::Case;

pub(crate) const CASES: &[Case] = &[
    Case::full("init-join-replace", lifecycle::init_join_replace),
    Case::quick("init-external-etcd", lifecycle::external_etcd),
    Case::full("certificate-renewal", lifecycle::renewal),
    Case::full("init-rename", lifecycle::rename),
    Case::full("replace-ca", lifecycle::replace_ca),
    Case::full("init-sizing", sizing::for_each_host),
    Case::full("init-no-sizing", sizing::turned_off),
    Case::full("init-refusals", bad_input::init_refusals),
    Case::full("join-refusals", bad_input::join_refusals),
    Case::full("init-join-interrupted", bad_input::interrupted),
    Case::full("init-as-root", bad_input::as_root),
    Case::quick("setup-proxy", proxy::strings_and_refusals),
    Case::full("setup-proxy-follows", proxy::follows_members_and_ca),
    Case::full("playground", playground::failover_and_cleanup),
    Case::full("playground-dashboard", playground::dashboard),
    Case::full("playground-aborted", playground::aborted),
];
