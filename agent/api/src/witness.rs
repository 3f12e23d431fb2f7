//! The REST API of a witness.

use crate::dashboard;
use crate::endpoints::rotation;
use crate::metrics;
use crate::response::ApiResponse;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get, post};
use primacy_features::credentials::rotation::Rotator;
use primacy_features::managed_etcd::report::EtcdReport;
use primacy_member::settings::Settings;
use serde_json::json;
use std::sync::Arc;
use tokio::sync::watch;

/// Every other path fails with 503, so that a load balancer never takes a witness for a database.
pub fn router(settings: &Settings, report: &watch::Receiver<EtcdReport>, rotator: Rotator) -> Router {
    let route = |respond: fn(&Settings, &EtcdReport) -> ApiResponse| {
        let settings = settings.clone();
        let report = report.clone();
        get(move || std::future::ready(respond(&settings, &report.borrow().clone())))
    };
    let supervisor = report.clone();
    dashboard::mount(
        Router::new(),
        &MethodRouter::new(),
        dashboard::Host::Witness(Arc::new(settings.clone())),
    )
    .route("/liveness", get(move || std::future::ready(ApiResponse::check(supervisor.has_changed().is_ok()))))
    .route("/readiness", route(|_, report| ApiResponse::check(report.is_healthy)))
    .route("/patroni", route(status))
    .route(
        "/metrics",
        route(|settings, report| ApiResponse::metrics(metrics::witness_metrics(report, settings))),
    )
    .route("/rotation", post(move |body| rotation::serve(rotator.clone(), body)))
    .fallback(async || ApiResponse::unavailable("this node is a witness; it runs no PostgreSQL"))
}

fn status(settings: &Settings, report: &EtcdReport) -> ApiResponse {
    let state = if report.is_healthy {
        "running"
    } else if report.is_running {
        "starting"
    } else {
        "stopped"
    };
    let patroni = json!({"scope": settings.scope, "name": settings.name.as_str()});
    let errors = primacy_member::log::standing::errors(primacy_member::host::clock::now()).len();
    ApiResponse::json(
        StatusCode::OK,
        &json!({"state": state, "role": "witness", "standing_errors": errors, "patroni": patroni}),
    )
}
