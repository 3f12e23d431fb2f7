//! The dashboard in a real browser, and the protection of the REST API against other sites.

mod actions;
mod hostile;
mod page;
mod views;

use crate::cases::harness::Case;

pub(crate) const CASES: &[Case] = &[
    Case::full("dashboard-failover", views::failover),
    Case::full("dashboard-outages", views::outages),
    Case::full("dashboard-backups", views::backups),
    Case::full("dashboard-witness", views::witness),
    Case::full("dashboard-standby-cluster", views::standby_cluster),
    Case::full("dashboard-actions", actions::switchover_and_pause),
    Case::full("dashboard-cross-site", actions::cross_site),
    Case::full("dashboard-hostile-text", hostile::in_browser),
    Case::full("terminal-hostile-text", hostile::in_terminal),
];
