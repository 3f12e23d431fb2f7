//! The dashboard at `/ui`: static files from `assets/`, and the document that they poll. The page changes the cluster through
//! the ordinary routes of the REST API.

mod document;
mod facts;
mod members;
mod observe;
mod sampler;
mod timeline;

use crate::access::error_texts;
use axum::Router;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use facts::Collector;
pub(crate) use facts::Host;
use std::sync::Arc;

/// The page loads only its own files, cannot be framed, and cannot turn a string into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(HeaderName, &str); 6] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

macro_rules! assets {
    ($($name:literal),*) => { [$((concat!("/ui/", $name), include_str!(concat!("assets/", $name)))),*] };
}

/// Each path with its content. Health checks match paths by substring, so no name contains a word such as `health`.
const ASSETS: &[(&str, &str)] = &assets![
    "actions.js",
    "app.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "members.js",
    "problems.js",
    "style.css",
    "summary.js",
    "timeline.js",
    "topology.js"
];

/// Adds the dashboard's paths to `router`. `others` handles the methods other than `GET`.
///
/// The page uses relative URLs, so it works under a reverse proxy's prefix. It therefore has a single address, `/ui`.
pub(crate) fn mount<S: Clone + Send + Sync + 'static>(
    router: Router<S>,
    others: &MethodRouter<S>,
    host: Host,
) -> Router<S> {
    let collector = Arc::new(Collector::new(host));
    let state = async move || {
        let facts = collector.collect().await;
        let settings = collector.settings();
        let mut document = document::build(&settings, &facts);
        if !settings.rest.is_open() {
            error_texts::hide_in_cluster(&mut document);
        }
        respond("application/json", document.to_string())
    };
    let redirect = async || (StatusCode::FOUND, [(header::LOCATION, "../ui")]);
    let router =
        router.route("/ui/state", others.clone().get(state)).route("/ui/", others.clone().get(redirect));
    let files = ASSETS.iter().copied().chain([("/ui", include_str!("assets/index.html"))]);
    files.fold(router, |router, (path, content)| {
        router.route(path, others.clone().get(async move || respond(content_type(path), content)))
    })
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}

fn respond(content_type: &'static str, body: impl IntoResponse) -> Response {
    (HEADERS, [(header::CONTENT_TYPE, content_type)], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_imported_module_is_served() {
        let imports =
            ASSETS.iter().flat_map(|(_, content)| content.lines()).filter(|line| line.starts_with("import "));
        let names: Vec<_> =
            imports.filter_map(|line| line.split("\"./").nth(1)?.strip_suffix("\";")).collect();
        assert!(!names.is_empty());
        for name in names {
            assert!(ASSETS.iter().any(|(path, _)| *path == format!("/ui/{name}")), "{name}");
        }
    }
}
