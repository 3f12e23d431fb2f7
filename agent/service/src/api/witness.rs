//! The REST API of a witness.

use super::response::ApiResponse;
use super::{rotation, ui};
use crate::config::Settings;
use crate::patroni;
use crate::rotation::Rotator;
use crate::status::etcd::EtcdReport;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get, post};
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
    ui::mount(Router::new(), &MethodRouter::new(), ui::Host::Witness(Arc::new(settings.clone())))
        .route(
            "/liveness",
            get(move || std::future::ready(ApiResponse::check(supervisor.has_changed().is_ok()))),
        )
        .route("/readiness", route(|_, report| ApiResponse::check(report.is_healthy)))
        .route("/patroni", route(status))
        .route(
            "/metrics",
            route(|settings, report| ApiResponse::metrics(patroni::witness_metrics(report, settings))),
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
    let errors = crate::telemetry::standing::errors(crate::host::clock::now()).len();
    ApiResponse::json(
        StatusCode::OK,
        &json!({"state": state, "role": "witness", "standing_errors": errors, "patroni": patroni}),
    )
}
