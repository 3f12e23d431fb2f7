//! Maps paths and methods to handlers, and declares who may call each one.
//!
//! As in Patroni, only the first path segment selects a resource. The dashboard has a few exact paths. Every other `GET`,
//! and every `HEAD` and `OPTIONS`, is a health check.

use crate::access::audit;
use crate::access::{self, Callers, Rule};
use crate::dashboard;
use crate::endpoints::{
    backup, diagnostics, dynamic, events, failover, failsafe, health, join, pooler, reinitialize, reload,
    restart, rotation, routing, status, switchover, upgrade, wal, warming,
};
use crate::request::{OptionalBody, Params};
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::Router;
use axum::extract::{FromRequest as _, Query, Request, State};
use axum::handler::Handler;
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response, map_response_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, any, on};
use primacy_member::http::Outcome;
use std::collections::BTreeMap;

/// A method of a resource, with the rule for its clients.
pub(crate) struct Route {
    #[cfg_attr(not(test), expect(dead_code, reason = "a test compares it with the manual"))]
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    rule: Rule,
    handler: MethodRouter<Api>,
}

impl Route {
    fn new<T: 'static>(
        method: Method,
        path: &'static str,
        callers: Callers,
        handler: impl Handler<T, Api>,
    ) -> Route {
        let filter = method.clone().try_into().expect("a standard method");
        Route { method, path, rule: Rule::new(callers), handler: on(filter, handler) }
    }

    /// Declares that the request or the response has contents of the database.
    fn carries_data(mut self) -> Route {
        self.rule.carries_data = true;
        self
    }

    /// Makes the responses state the outcome of a command.
    fn states_outcome(mut self) -> Route {
        self.handler = self.handler.route_layer(map_response(add_outcome));
        self
    }

    /// The handler, which only the admitted requests reach.
    fn guarded(self, api: &Api) -> MethodRouter<Api> {
        let api = api.clone();
        let rule = self.rule;
        let guard = move |request: Request, next: Next| {
            let api = api.clone();
            async move {
                match access::admit(&api, rule, request).await {
                    Ok(request) => next.run(request).await,
                    Err(refusal) => *refusal,
                }
            }
        };
        self.handler.route_layer(from_fn(guard))
    }
}

/// All routes besides the health checks and the dashboard. `docs/reference/rest-api.md` must list each one.
pub(crate) fn routes() -> Vec<Route> {
    use Callers::{
        Anyone, Authenticated, AuthenticatedOrPause, AuthenticatedOrPermit, Leader, Operators, Signed,
    };
    vec![
        Route::new(Method::GET, "/patroni", Anyone, status::patroni),
        Route::new(Method::GET, "/cluster", Anyone, status::cluster),
        Route::new(Method::GET, "/history", Anyone, status::history),
        Route::new(Method::GET, "/metrics", Anyone, status::metrics),
        Route::new(Method::GET, "/routing", Anyone, routing::get),
        Route::new(Method::GET, "/liveness", Anyone, health::liveness),
        Route::new(Method::GET, "/readiness", Anyone, health::readiness),
        Route::new(Method::GET, "/events", Anyone, events::get),
        Route::new(Method::GET, "/config", Anyone, dynamic::get),
        Route::new(Method::GET, "/failsafe", Anyone, failsafe::get),
        Route::new(Method::GET, "/join", Anyone, join::get),
        Route::new(Method::GET, "/diagnostics", Operators, diagnostics::get),
        Route::new(Method::GET, "/warming", Operators, warming::get),
        Route::new(Method::POST, "/warming", Operators, warming::post),
        Route::new(Method::POST, "/losses", Operators, switchover::losses),
        Route::new(Method::POST, "/switchover", Operators, switchover::post).states_outcome(),
        Route::new(Method::DELETE, "/switchover", Operators, switchover::delete),
        Route::new(Method::POST, "/failover", Operators, failover::post).states_outcome(),
        Route::new(Method::POST, "/restart", Operators, restart::post).states_outcome(),
        Route::new(Method::DELETE, "/restart", Operators, restart::delete),
        Route::new(Method::POST, "/reinitialize", Operators, reinitialize::post).states_outcome(),
        Route::new(Method::POST, "/reload", Operators, reload::post).states_outcome(),
        Route::new(Method::POST, "/reconnect", Operators, pooler::reconnect),
        Route::new(Method::POST, "/failsafe", Leader, failsafe::post),
        // The configuration includes commands that all members run.
        Route::new(Method::PATCH, "/config", AuthenticatedOrPause, dynamic::change),
        Route::new(Method::PUT, "/config", Authenticated, dynamic::change),
        // The options of pgBackRest in a request can name any program.
        Route::new(Method::POST, "/backup", AuthenticatedOrPermit, backup::post),
        Route::new(Method::POST, "/wal", Authenticated, wal::post).carries_data(),
        Route::new(Method::POST, "/upgrade-bundle", Authenticated, upgrade::post).carries_data(),
        Route::new(Method::POST, "/join", Signed, join::post),
        Route::new(Method::GET, "/pooler", Signed, pooler::get).carries_data(),
        Route::new(Method::POST, "/pooler", Signed, pooler::post).carries_data(),
        Route::new(Method::POST, "/rotation", Signed, rotation::post),
    ]
}

pub(crate) fn router(api: Api) -> Router {
    // Without the explicit `head`, axum would pass `HEAD` to the `GET` handler.
    let other_methods = any(unrouted).head(unrouted);
    let mut resources = BTreeMap::new();
    for route in routes() {
        let methods = resources.remove(route.path).unwrap_or_else(|| other_methods.clone());
        resources.insert(route.path, methods.merge(route.guarded(&api)));
    }
    let mut router = Router::new();
    for (path, methods) in resources {
        for suffix in ["", "/", "/{*ignored}"] {
            router = router.route(&format!("{path}{suffix}"), methods.clone());
        }
    }
    dashboard::mount(router, &other_methods, dashboard::Host::Member(Box::new(api.clone())))
        .fallback(unrouted)
        .layer(from_fn_with_state(api.clone(), audit::record))
        .layer(map_response_with_state(api.clone(), add_extra_headers))
        .with_state(api)
}

/// Answers health checks, whose paths are matched by substring, and rejects everything else with 501 as Patroni does.
async fn unrouted(State(api): State<Api>, Query(query): Params, request: Request) -> Response {
    let method = request.method();
    if [Method::GET, Method::HEAD, Method::OPTIONS].contains(method) {
        let path = request.uri().path().to_owned();
        let with_document = method == Method::GET;
        health::await_transition(&api, &path, &query).await;
        health::await_confirmation(&api, &path, &query).await;
        return health::check(&api, &path, &query, with_document).into_response();
    }
    if !access::is_mutating(method) {
        return ApiResponse::empty(StatusCode::NOT_IMPLEMENTED).into_response();
    }
    match access::admit(&api, Rule::new(Callers::Operators), request).await {
        Ok(request) => not_implemented(request).await.into_response(),
        Err(refusal) => *refusal,
    }
}

async fn not_implemented(request: Request) -> ApiResult {
    OptionalBody::from_request(request, &()).await?;
    Err(ApiResponse::empty(StatusCode::NOT_IMPLEMENTED))
}

/// Derives a command's outcome from the status code, unless the handler has stated it.
async fn add_outcome(mut response: Response) -> Response {
    let outcome = Outcome::of_status(response.status());
    response.headers_mut().entry(Outcome::HEADER).or_insert(outcome.to_header());
    response
}

/// Adds `restapi.http_extra_headers` and `restapi.https_extra_headers`. They do not replace those of the dashboard, which
/// is recognized by its content security policy.
async fn add_extra_headers(State(api): State<Api>, mut response: Response) -> Response {
    let headers = response.headers_mut();
    let kept = headers.contains_key(header::CONTENT_SECURITY_POLICY).then(|| headers.clone());
    headers.extend(api.settings.get().rest.headers.clone());
    headers.extend(kept.unwrap_or_default());
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{local_client, test_api};
    use axum::body::{Body, to_bytes};
    use hyper::service::Service as _;
    use hyper_util::service::TowerToHyperService;
    use primacy_features::backup::protocol::Request as BackupRequest;
    use primacy_member::settings::{Endpoint, Settings};
    use primacy_store::records::dynamic_config::Stored;
    use primacy_store::records::permits::Permit;
    use primacy_store::testing::TestStore;
    use std::time::Duration;

    const CLOSED: &str = "authentication: {username: u, password: p}";

    /// Sends `"METHOD /path"` with the password of [`CLOSED`] if `authenticated` is set.
    async fn call(api: &Api, line: &str, body: Option<&str>, authenticated: bool) -> (u16, String) {
        call_with(api, line, body, authenticated.then_some("Basic dTpw")).await
    }

    async fn call_with(
        api: &Api,
        line: &str,
        body: Option<&str>,
        authorization: Option<&str>,
    ) -> (u16, String) {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let mut request = Request::builder().method(method).uri(path).extension(local_client());
        if let Some(body) = body {
            request = request.header("content-length", body.len());
        }
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization);
        }
        let request = request.body(Body::from(body.unwrap_or_default().to_owned())).expect("a request");
        let Ok(response) = TowerToHyperService::new(router(api.clone())).call(request).await;
        assert!(!response.headers().contains_key("allow"), "{line}");
        let code = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
        (code, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test]
    async fn commands_state_their_outcome() {
        let service = TowerToHyperService::new(router(test_api(CLOSED)));
        for (path, body, expected) in [
            ("/switchover", "[", r#"{"kind":"refused"}"#),
            ("/failover", "[", r#"{"kind":"refused"}"#),
            ("/reinitialize", "[", r#"{"kind":"refused"}"#),
            ("/restart", r#"{"role":"primary"}"#, r#"{"kind":"skipped"}"#),
            ("/reload", "", r#"{"kind":"reloading","request":1}"#),
        ] {
            let request = Request::post(path).header("authorization", "Basic dTpw");
            let request = request.header("content-length", body.len()).body(Body::from(body));
            let Ok(response) = service.call(request.expect("a request")).await;
            assert_eq!(response.headers()["Primacy-Outcome"], expected, "{path}");
        }
    }

    #[tokio::test]
    async fn paths_and_methods_follow_patroni() {
        let api = test_api(CLOSED);
        // The status codes without and with the password. The member is neither primary nor replica.
        for (line, expected) in [
            ("GET /patroni", [200, 200]),
            ("GET /patroni/", [200, 200]),
            ("GET /cluster/any/%FF", [200, 200]),
            ("GET /patronix", [503, 503]),
            ("GET /switchover", [503, 503]),
            ("GET /ui", [200, 200]),
            ("GET /ui/", [302, 302]),
            ("GET /ui/app.js", [200, 200]),
            ("GET /ui/primary", [503, 503]),
            ("HEAD /ui", [503, 503]),
            ("POST /ui", [401, 501]),
            ("GET /diagnostics/", [401, 200]),
            ("GET /warming", [401, 204]),
            ("POST /warming", [401, 204]),
            ("GET /config", [502, 502]),
            ("HEAD /patroni", [503, 503]),
            ("HEAD /events", [503, 503]),
            ("OPTIONS /metrics", [503, 503]),
            ("OPTIONS *", [503, 503]),
            ("POST /reload/", [401, 202]),
            ("POST /switchover", [401, 411]),
            ("POST /failover", [401, 411]),
            ("POST /failsafe", [401, 411]),
            ("POST /rotation", [411, 411]),
            ("PUT /config", [401, 411]),
            ("DELETE /restart", [401, 404]),
            ("POST /config", [401, 501]),
            ("DELETE /config", [401, 501]),
            ("PATCH /restart", [401, 501]),
            ("POST /unknown", [401, 501]),
            ("TRACE /patroni", [501, 501]),
        ] {
            let codes = [call(&api, line, None, false).await.0, call(&api, line, None, true).await.0];
            assert_eq!(codes, expected, "{line}");
        }
        let too_large = "x".repeat(65 << 10);
        for line in ["POST /reload", "DELETE /restart", "POST /unknown"] {
            assert_eq!(call(&api, line, Some(&too_large), true).await.0, 413, "{line}");
        }
    }

    #[tokio::test]
    async fn changing_the_config_requires_authentication_to_be_configured() {
        assert_eq!(call(&test_api(""), "PATCH /config", Some("[]"), true).await.0, 403);
        assert_eq!(call(&test_api(CLOSED), "PATCH /config", Some("[]"), true).await.0, 400);
    }

    #[tokio::test]
    async fn wal_is_accepted_only_from_an_authenticated_leader() {
        let body = r#"{"scope":"x","member":"a","nonce":1,"wal":{"timeline":1,"lsn":0,"segment_size":0,"bytes":""}}"#;
        for (restapi, authenticated, code) in [("", true, 403), (CLOSED, false, 401), (CLOSED, true, 409)] {
            assert_eq!(call(&test_api(restapi), "POST /wal", Some(body), authenticated).await.0, code);
        }
    }

    #[tokio::test]
    async fn catalogs_are_sent_only_to_authenticated_clients() {
        for (restapi, authenticated, code) in [("", true, 403), (CLOSED, false, 401), (CLOSED, true, 404)] {
            let body = Some(r#"{"procedure":1}"#);
            assert_eq!(call(&test_api(restapi), "POST /upgrade-bundle", body, authenticated).await.0, code);
        }
    }

    /// The status of a request for `/backup` that has reached the handler, which finds no database.
    const ADMITTED: u16 = 503;

    const LIST: &str = r#""list""#;

    #[tokio::test]
    async fn backup_requests_need_credentials() {
        for path in ["/backup", "/backup/", "/backup/any", "/backup?any"] {
            let line = format!("POST {path}");
            assert_eq!(call(&test_api(""), &line, Some(LIST), false).await.0, 403, "{path}");
            assert_eq!(call(&test_api(""), &line, Some(LIST), true).await.0, 403, "{path}");
            assert_eq!(call(&test_api(CLOSED), &line, Some(LIST), false).await.0, 401, "{path}");
            assert_eq!(call(&test_api(CLOSED), &line, Some(LIST), true).await.0, ADMITTED, "{path}");
        }
    }

    /// Serves `api` on a free port.
    fn serve(api: Api) -> Endpoint {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that doesn't block");
        let address = listener.local_addr().expect("an address");
        crate::start(listener, api, tokio::sync::watch::channel(None).1).expect("a thread").open();
        format!("http://{address}").parse().expect("an endpoint")
    }

    #[tokio::test]
    async fn a_client_with_a_password_uses_the_store_only_if_the_member_asks_for_a_permit() {
        let store = TestStore::start().await;
        let client = test_api(CLOSED).settings.get().rest.clone();
        let denying = format!("{CLOSED}, allowlist: 10.0.0.0/8");
        for (restapi, expected, needs_store) in [
            ("", "it has no database", true),
            (CLOSED, "it has no database", false),
            (&denying, "Access is denied", false),
        ] {
            let endpoint = serve(Api { store: store.client(), ..test_api(restapi) });
            let mut has_used_store = false;
            let open_store = || {
                has_used_store = true;
                Ok(store.client())
            };
            let result = BackupRequest::List.send_to_any::<()>(&client, &endpoint, open_store).await;
            assert_eq!(result.expect_err("there is no database").to_string(), expected, "{restapi}");
            assert_eq!(has_used_store, needs_store, "{restapi}");
        }
    }

    #[tokio::test]
    async fn a_permit_admits_its_own_request_once() {
        let store = TestStore::start().await;
        let open = Api { store: store.client(), ..test_api("") };
        let permit = Permit::issue(&open.store, "/backup", LIST.as_bytes()).await.expect("a permit");
        let post = async |api: &Api, body, authorization| {
            call_with(api, "POST /backup", Some(body), Some(authorization)).await
        };
        assert_eq!(post(&open, LIST, "Permit 0123").await.0, 403, "another secret");
        assert_eq!(post(&open, r#"{"mark":"x"}"#, permit.authorization()).await.0, 403, "another request");
        let closed = Api { store: store.client(), ..test_api(CLOSED) };
        assert_eq!(post(&closed, LIST, permit.authorization()).await.0, 401, "it replaces no password");
        let listed = Api { store: store.client(), ..test_api("allowlist: 10.0.0.0/8") };
        assert_eq!(post(&listed, LIST, permit.authorization()).await.0, 403, "it replaces no allowlist");
        let (code, text) = post(&open, LIST, permit.authorization()).await;
        assert_eq!((code, text.as_str()), (ADMITTED, "it has no database"));
        assert_eq!(post(&open, LIST, permit.authorization()).await.0, 403, "a second use");
    }

    #[tokio::test]
    async fn new_password_applies_to_the_next_request() {
        let api = test_api("");
        assert_eq!(call(&api, "POST /reload", None, false).await.0, 202);
        api.settings.replace(Settings::clone(&test_api(CLOSED).settings.get()));
        assert_eq!(call(&api, "POST /reload", None, false).await.0, 401);
    }

    #[tokio::test]
    async fn config_is_shown_only_after_the_node_has_it() {
        let api = test_api("");
        api.directory.update(|it| it.dynamic = Some(Stored { section: Default::default(), revision: 7 }));
        let mut response = std::pin::pin!(call(&api, "GET /config", None, false));
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut response).await.is_err());
        api.status.config_revision.send_replace(7);
        assert_eq!(response.await, (200, "{}".to_owned()));
    }

    #[tokio::test]
    async fn scheduled_switchover_can_be_deleted() {
        let store = TestStore::start().await;
        let api = Api { store: store.client(), ..test_api("") };
        let delete = async || call(&api, "DELETE /switchover", None, false).await;
        let not_found = (404, "no switchover is scheduled".to_owned());
        assert_eq!(delete().await, not_found);
        primacy_store::records::switchover::schedule(
            &api.store,
            "a",
            &primacy_core::store::Target::Best,
            jiff::Timestamp::MAX,
            false,
        )
        .await
        .expect("written");
        assert_eq!(delete().await, (200, "scheduled switchover deleted".to_owned()));
        assert_eq!(delete().await, not_found);
    }
}
