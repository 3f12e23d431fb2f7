//! Calls every route as every kind of client, and compares the results with the manual.

use super::only_changes_pause;
use crate::routes::{router, routes};
use crate::state::{Api, test_api};
use crate::witness;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use primacy_member::http::server::ClientInfo;
use primacy_member::settings::Settings;
use primacy_store::records::permits::Permit;
use primacy_store::testing::TestStore;
use std::collections::BTreeSet;

const MANUAL: &str = include_str!("../../../../docs/reference/rest-api.md");

/// The content of the `primacy.pooler_key_file` of [`test_api`].
const POOLER_KEY: &str = include_str!("pooler.key");

const PASSWORD: &str = "authentication: {username: u, password: p}";
const CERTIFICATE: &str = "certfile: /c, verify_client: optional";
const BODY: &str = r#"{"ttl": 30}"#;

/// A request in the manual's table of access rules, with the other cells of its row.
#[derive(Debug)]
struct Documented {
    method: &'static str,
    path: &'static str,
    with_authentication: &'static str,
    without_authentication: &'static str,
    allowlist: &'static str,
    tls: &'static str,
}

fn documented() -> Vec<Documented> {
    let lines = MANUAL.lines().skip_while(|line| !line.starts_with("| Requests | With authentication |"));
    let mut requests = Vec::new();
    for row in lines.skip(2).take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for request in cells[1].split('`').skip(1).step_by(2) {
            let (method, path) = request.split_once(' ').expect("a method and a path");
            requests.push(Documented {
                method,
                path,
                with_authentication: cells[2],
                without_authentication: cells[3],
                allowlist: cells[4],
                tls: cells[5],
            });
        }
    }
    requests
}

/// What a client shows.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Client {
    Anonymous,
    WrongPassword,
    Password,
    Certificate,
    Permit,
    PoolerKey,
}

const CLIENTS: [Client; 6] = [
    Client::Anonymous,
    Client::WrongPassword,
    Client::Password,
    Client::Certificate,
    Client::Permit,
    Client::PoolerKey,
];

fn local_client() -> ClientInfo {
    ClientInfo { address: Some([127, 0, 0, 1].into()), ..ClientInfo::default() }
}

async fn status(router: Router, request: Request) -> u16 {
    let Ok(response) = TowerToHyperService::new(router).call(request).await;
    response.status().as_u16()
}

/// Whether the request reaches its handler. The client's address is 192.0.2.1.
async fn is_admitted(api: &Api, method: &str, path: &str, client: Client) -> bool {
    let mut request = Request::builder().method(method).uri(path).header("content-length", BODY.len());
    request = match client {
        Client::Anonymous | Client::Certificate => request,
        Client::WrongPassword => request.header("authorization", "Basic dTp4"),
        Client::Password => request.header("authorization", "Basic dTpw"),
        Client::PoolerKey => request.header("authorization", format!("Bearer {}", POOLER_KEY.trim())),
        Client::Permit => {
            let permit = Permit::issue(&api.store, path, BODY.as_bytes()).await.expect("a permit");
            request.header("authorization", permit.authorization())
        }
    };
    let connection = ClientInfo {
        address: Some([192, 0, 2, 1].into()),
        has_certificate: client == Client::Certificate,
        subject: None,
    };
    let request = request.extension(connection).body(Body::from(BODY)).expect("a request");
    ![401, 403].contains(&status(router(api.clone()), request).await)
}

/// Whether the manual admits `client`, if the member authenticates clients with `required`.
fn is_expected(request: &Documented, required: Option<Client>, client: Client, has_allowlist: bool) -> bool {
    let cell = if required.is_some() { request.with_authentication } else { request.without_authentication };
    match cell {
        // The handler rejects the body before it looks for a signature.
        "Anyone" | "Signature" => true,
        "Credentials" => required == Some(client),
        "A pooler's key" => client == Client::PoolerKey,
        "Permit" => client == Client::Permit,
        "A member's host, or a permit" => has_allowlist || client == Client::Permit,
        "Nobody" | "A member's host or a permit, only for `pause`" => false,
        other => panic!("unknown cell {other:?}"),
    }
}

#[test]
fn the_manual_lists_every_route() {
    let listed: BTreeSet<String> =
        documented().iter().map(|it| format!("{} {}", it.method, it.path)).collect();
    let mut served: BTreeSet<String> =
        routes().iter().map(|it| format!("{} {}", it.method, it.path)).collect();
    served.extend(["GET /health", "GET /ui", "GET /ui/state"].map(str::to_owned));
    assert_eq!(listed, served);
}

#[tokio::test]
async fn each_route_admits_the_documented_clients() {
    let store = TestStore::start().await;
    for (restapi, required) in
        [("", None), (PASSWORD, Some(Client::Password)), (CERTIFICATE, Some(Client::Certificate))]
    {
        let api = Api { store: store.client(), ..test_api(restapi) };
        for request in documented() {
            for client in CLIENTS {
                let is_admitted = is_admitted(&api, request.method, request.path, client).await;
                let is_expected = is_expected(&request, required, client, false);
                assert_eq!(is_admitted, is_expected, "{request:?} from {client:?} with {restapi:?}");
            }
        }
    }
}

#[tokio::test]
async fn the_allowlist_applies_as_documented() {
    let store = TestStore::start().await;
    for (restapi, required) in [("mask_config: false", None), (PASSWORD, Some(Client::Password))] {
        for (network, is_listed) in [("192.0.2.0/24", true), ("10.0.0.0/8", false)] {
            let api = Api { store: store.client(), ..test_api(&format!("{restapi}, allowlist: {network}")) };
            for request in documented() {
                let applies = match request.allowlist {
                    "Yes" => true,
                    "No" => false,
                    "Only without authentication" => required.is_none(),
                    other => panic!("unknown cell {other:?}"),
                };
                for client in CLIENTS {
                    let is_admitted = is_admitted(&api, request.method, request.path, client).await;
                    let is_expected =
                        is_expected(&request, required, client, true) && (is_listed || !applies);
                    assert_eq!(
                        is_admitted, is_expected,
                        "{request:?} from {client:?} with {restapi:?}, {network}"
                    );
                }
            }
        }
    }
}

#[tokio::test]
async fn data_needs_tls_if_replication_uses_it() {
    for (restapi, has_tls) in [(PASSWORD.to_owned(), false), (format!("{PASSWORD}, certfile: /c"), true)] {
        let api = test_api(&restapi);
        let mut settings = Settings::clone(&api.settings.get());
        settings.postgres.parameters.insert("ssl".to_owned(), "on".to_owned());
        api.settings.replace(settings);
        for request in documented() {
            let needs_key = request.with_authentication == "A pooler's key";
            let client = if needs_key { Client::PoolerKey } else { Client::Password };
            let is_admitted = is_admitted(&api, request.method, request.path, client).await;
            assert_eq!(is_admitted, has_tls || request.tls != "As replication", "{request:?} with {restapi}");
        }
    }
}

#[tokio::test]
async fn an_unlisted_change_reaches_no_handler() {
    let listed = documented();
    let member = router(test_api(""));
    let api = test_api(PASSWORD);
    let (_supervisor, report) = tokio::sync::watch::channel(Default::default());
    let witness = witness::router(&api.settings.get(), &report, api.rotator.clone());
    for path in listed.iter().map(|it| it.path) {
        for method in ["POST", "PATCH", "PUT", "DELETE"] {
            let request = || {
                Request::builder()
                    .method(method)
                    .uri(path)
                    .extension(local_client())
                    .body(Body::empty())
                    .expect("a request")
            };
            if !listed.iter().any(|it| it.method == method && it.path == path) {
                assert_eq!(status(member.clone(), request()).await, 501, "{method} {path}");
                assert!(!is_admitted(&api, method, path, Client::Anonymous).await, "{method} {path}");
            }
            let is_served = ![405, 503].contains(&status(witness.clone(), request()).await);
            assert_eq!(is_served, method == "POST" && path == "/rotation", "{method} {path} on a witness");
        }
    }
}

#[tokio::test]
async fn without_authentication_only_a_patch_of_pause_keys_is_admitted() {
    assert!(!only_changes_pause(br#"{"pause": true, "ttl": 9}"#) && !only_changes_pause(b"{}"));
    let body = r#"{"pause": true}"#;
    // `PUT` would remove all other keys.
    for (method, is_refused) in [("PATCH", false), ("PUT", true)] {
        let request = Request::builder().method(method).uri("/config").header("content-length", body.len());
        let request = request.extension(local_client()).body(Body::from(body)).expect("a request");
        assert_eq!(status(router(test_api("")), request).await == 403, is_refused, "{method}");
    }
}

#[tokio::test]
async fn without_any_control_the_hosts_of_members_are_admitted() {
    let api = test_api("");
    assert!(!is_admitted(&api, "POST", "/reinitialize", Client::Anonymous).await);
    api.status.addresses.writer().update(|known| known.others.insert([192, 0, 2, 1].into()));
    assert!(is_admitted(&api, "POST", "/reinitialize", Client::Anonymous).await);
}
