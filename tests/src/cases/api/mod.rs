//! The REST API, the dashboard, `doctor`, metrics and logs.

pub(super) mod access;
pub(super) mod clients;
pub(super) mod dashboard;
pub(super) mod doctor;
pub(super) mod doctor_workload;
pub(super) mod logs;
pub(super) mod monitoring;
pub(super) mod rest_load;
