//! TLS, authentication and ACLs.

use super::server::TestServer;
use super::{LEASE, TIMEOUT, commit, get, put};
use crate::store::StoreClient;
use crate::store::backend::Backend as _;
use primacy_verify::system::stores::Store;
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
    let ([plain, .., secure], directory) = (server.files.ports, server.files.directory.display().to_string());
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
        let created: serde_json::Value = serde_json::from_str(&created).expect("JSON");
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

#[tokio::test]
async fn zookeeper_applies_acls_to_certificates_and_passwords() {
    let Some(mut server) = TestServer::new(Store::ZooKeeper) else { return };
    server.shell(CERTIFICATES);
    let ([.., secure], directory) = (server.files.ports, server.files.directory.display().to_string());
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
