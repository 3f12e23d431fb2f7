//! TLS, authentication and ACLs.

use super::server::TestServer;
use super::{LEASE, TIMEOUT, commit, get, put};
use crate::backend::Backend as _;
use crate::backends::consul::services;
use crate::{Published, StoreClient};
use primacy_member::settings::live::LiveSettings;
use primacy_verify::system::stores::Store;
use serde_json::{Value, json};
use std::time::Duration;

/// Creates `ca.crt`, and `own.pem` with a key and a certificate for both ends. `encrypted.key` has the password `secret`.
const CERTIFICATES: &str = "
key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2'
openssl req -x509 $key -subj /CN=ca -keyout ca.key -out ca.crt
openssl req -x509 $key -subj /CN=pg -CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 \
    -addext basicConstraints=CA:FALSE -keyout own.key -out own.crt
openssl pkey -in own.key -aes256 -passout pass:secret -out encrypted.key
cat own.key own.crt > own.pem";

async fn assert_read_fails(client: &StoreClient, remedy: &str) {
    let error = client.get_all(TIMEOUT / 4).await.expect_err(remedy).to_string();
    assert!(error.contains(remedy), "{error}");
}

#[tokio::test]
async fn consul_needs_a_valid_token_with_rights() {
    let Some(mut server) = TestServer::new(Store::Consul) else { return };
    server.shell(CERTIFICATES);
    let [plain, .., secure] = server.files.ports;
    let directory = server.files.directory.display().to_string();
    let settings = format!(
        r#"ports {{ dns = -1, https = {secure} }}, verify_incoming_https = true, ca_file = "ca.crt", cert_file = "own.crt",
           key_file = "own.key", acl {{ enabled = true, default_policy = "deny", tokens {{ master = "root", agent = "root" }} }}"#
    );
    server.run(&settings, "token: root").await;
    let acl = |method: &str, path: &str, body: &str| {
        let url = format!("http://127.0.0.1:{plain}/v1/acl/{path}");
        server.shell(&format!(
            "curl -sf --retry 9 --retry-all-errors -H 'X-Consul-Token: root' -X {method} -d '{body}' {url}"
        ))
    };
    let rules = r#"key_prefix \"s/c\" { policy = \"write\" } session_prefix \"\" { policy = \"write\" }"#;
    acl("PUT", "policy", &format!(r#"{{"Name": "pg", "Rules": "{rules}"}}"#));
    let token = |policies: &str| {
        let created = acl("PUT", "token", &format!(r#"{{"Policies": [{policies}]}}"#));
        let created: Value = serde_json::from_str(&created).expect("JSON");
        ["AccessorID", "SecretID"].map(|field| created[field].as_str().expect(field).to_owned())
    };
    let keys = |token: &str| {
        format!(
            "url: 'https://127.0.0.1:{secure}', cacert: {directory}/ca.crt, cert: {directory}/own.pem, token: {token}"
        )
    };
    let [accessor, secret] = token(r#"{"Name": "pg"}"#);
    let client = server.client(&keys(&secret));
    commit(&client, &[(LEASE, 0)], &[put(LEASE, "a")]).await;
    client.grant_lease(Duration::from_secs(5), TIMEOUT).await.expect("a session");

    // Consul answers this token's listing as if the cluster did not exist.
    assert_read_fails(&server.client(&keys(&token("")[1])), r#"key_prefix "s/c/""#).await;
    assert_read_fails(&server.client(&format!("host: '127.0.0.1:{secure}'")), "consul.scheme").await;
    acl("DELETE", &format!("token/{accessor}"), "");
    assert_read_fails(&client, "may have expired").await;
    client.reconfigure(&server.settings(&keys("root")));
    assert!(get(&client, LEASE).await.is_some());
}

/// Consul's agent removes an instance from the catalog with the token that has registered it.
#[tokio::test]
async fn consul_services_follow_a_new_token() {
    let Some(mut server) = TestServer::new(Store::Consul) else { return };
    let acl =
        r#"acl { enabled = true, default_policy = "deny", tokens { master = "root", agent = "root" } }"#;
    server.run(acl, "token: root").await;
    let call = |method: &str, path: &str, body: &str| -> Value {
        let url = format!("http://127.0.0.1:{}/v1/{path}", server.files.ports[0]);
        let curl = format!(
            "curl -sf --retry 9 --retry-all-errors -H 'X-Consul-Token: root' -X {method} -d '{body}' {url}"
        );
        server.shell(&curl).parse().expect("JSON")
    };
    let wait_listed = async |is_listed: bool| {
        let poll = async {
            while call("GET", "catalog/service/c", "")[0].is_null() == is_listed {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), poll).await.expect("the catalog follows the member");
    };
    let old = call("PUT", "acl/token", r#"{"Policies": [{"Name": "global-management"}]}"#);
    let keys = |token: &Value| format!("register_service: true, service_check_interval: 1h, token: {token}");
    let live = LiveSettings::new(server.settings(&keys(&old["SecretID"])));
    let client = server.client(&keys(&old["SecretID"]));
    let StoreClient::Consul(client) = client else { panic!("not Consul") };
    let member = json!({"role": "replica", "state": "running", "conn_url": "postgres://127.0.0.1:1/", "api_url": "http://127.0.0.1:1/patroni"});
    let member = serde_json::from_value(member).expect("a member");
    let (published, state) = tokio::sync::watch::channel(Published { member, ..Published::default() });
    tokio::spawn(services::register(client, live.clone(), state));
    wait_listed(true).await;

    live.replace(server.settings(&keys(&"root".into())));
    // The registrar starts an update for the token before it sees the next state.
    tokio::time::sleep(Duration::from_secs(1)).await;
    call("DELETE", &format!("acl/token/{}", old["AccessorID"].as_str().expect("an ID")), "");
    published.send_modify(|published| published.member.state = "stopped".to_owned());
    wait_listed(false).await;
}

#[tokio::test]
async fn zookeeper_applies_acls_to_certificates_and_passwords() {
    let Some(mut server) = TestServer::new(Store::ZooKeeper) else { return };
    server.shell(CERTIFICATES);
    let [.., secure] = server.files.ports;
    let directory = server.files.directory.display().to_string();
    let settings = format!(
        "secureClientPort={secure}\nsecureClientPortAddress=127.0.0.1\nssl.keyStore.location=own.pem\nssl.trustStore.location=ca.crt\nssl.trustStore.type=PEM\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory"
    );
    server.run(&settings, "").await;
    let digest = server.shell("printf u:p | openssl dgst -sha1 -binary | base64");
    let tls = format!("hosts: '127.0.0.1:{secure}', use_ssl: true, cacert: {directory}/ca.crt");
    let owner = server.client(&format!(
        "{tls}, cert: {directory}/own.crt, key: {directory}/encrypted.key, key_password: secret, \
         set_acls: {{CN=pg: [ALL], 'digest:u:{digest}': [READ]}}"
    ));
    commit(&owner, &[(LEASE, 0)], &[put(LEASE, "a")]).await;

    // A name takes another path than an address. The certificate has only the address.
    let named = format!(
        "{}, cert: {directory}/own.crt, key: {directory}/own.key",
        tls.replace("127.0.0.1", "localhost")
    );
    assert_read_fails(&server.client(&named), "not valid for name").await;
    assert!(get(&server.client(&format!("{named}, verify: false")), LEASE).await.is_some());

    let reader = server.client("auth_data: {digest: 'u:p'}");
    assert!(get(&reader, LEASE).await.is_some());
    let denied = reader
        .compare_and_swap(Vec::new(), vec![put(LEASE, "b")], TIMEOUT)
        .await
        .expect_err("no right to write");
    assert!(denied.to_string().contains("zookeeper.auth_data") && !denied.may_be_applied(), "{denied}");
    assert_read_fails(&server.client("auth_data: {digest: 'u:wrong'}"), "denies access to /s/c").await;
    assert_read_fails(&server.client("auth_data: {unknown: x}"), "zookeeper.auth_data").await;
    assert_read_fails(&server.client(&tls), "ZooKeeper at").await;
}
