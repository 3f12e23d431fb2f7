//! The common tests on a real Kubernetes API server, and those of its credentials and objects.

use super::server::TestServer;
use super::{LEASE, TIMEOUT, commit, get, key, put};
use crate::StoreClient;
use crate::backend::{Backend as _, Outcome, Write};
use primacy_member::settings::Settings;
use primacy_verify::system::command::ChildGuard;
use primacy_verify::system::paths;
use primacy_verify::system::stores::{self, Store};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const FILES: &str = "
openssl genrsa -out signing.key 2048
printf 'admin,admin,1,system:masters\\nguest,guest,2\\n' > users.csv
echo admin > token";

/// An API server on a loopback port, with its etcd.
struct ApiServer {
    _process: ChildGuard,
    etcd: TestServer,
    url: String,
}

impl ApiServer {
    async fn start() -> Option<ApiServer> {
        let program = stores::kubernetes_bin_dir().join("kube-apiserver");
        if !program.exists() && paths::program("micromamba").is_none() {
            eprintln!("skipped: put micromamba in PATH");
            return None;
        }
        stores::install_kubernetes().expect("the programs");
        let etcd = TestServer::start(Store::Etcd).await?;
        etcd.shell(FILES);
        let [client, _, port, _] = etcd.files.ports;
        let options = format!(
            "--etcd-servers=http://127.0.0.1:{client} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} \
             --endpoint-reconciler-type=none --cert-dir=. --token-auth-file=users.csv --authorization-mode=RBAC \
             --service-account-issuer=test --service-account-key-file=signing.key --service-account-signing-key-file=signing.key \
             --shutdown-send-retry-after=true"
        );
        let log = std::fs::File::create(etcd.files.directory.join("api.log")).expect("a log");
        let process = Command::new(program)
            .args(options.split(' '))
            .current_dir(&etcd.files.directory)
            .stderr(log)
            .spawn();
        let url = format!("https://127.0.0.1:{port}");
        let server = ApiServer { _process: ChildGuard(process.expect("the server starts")), etcd, url };
        for path in ["readyz", "api/v1/namespaces/default"] {
            server.curl("--retry 120 --retry-delay 1 --retry-all-errors", path);
        }
        let authority = server.etcd.shell("base64 -w0 apiserver.crt");
        let kubeconfig = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": server.url, "certificate-authority-data": authority}}],
            "users": [{"name": "test", "user": {"tokenFile": "token"}}],
        });
        std::fs::write(server.etcd.files.directory.join("kubeconfig"), kubeconfig.to_string())
            .expect("a file");
        Some(server)
    }

    fn curl(&self, options: &str, path: &str) -> String {
        self.etcd.shell(&format!(
            "curl -sSfk --noproxy '*' -H 'Authorization: Bearer admin' {options} {}/{path}",
            self.url
        ))
    }

    /// Sends a request for the ConfigMaps of the namespace.
    fn request(&self, method: &str, name: &str, body: &Value) {
        let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let options = format!("-X {method} -H 'Content-Type: application/{kind}' -d '{body}'");
        self.curl(&options, &format!("api/v1/namespaces/default/configmaps{name}"));
    }

    fn client(&self) -> StoreClient {
        let yaml = format!(
            "{{scope: c, namespace: s, name: a, restapi: {{listen: '127.0.0.1:1'}}, kubernetes: {{kubeconfig: {}/kubeconfig, \
             use_endpoints: true, pod_ip: 192.0.2.1}}, \
             postgresql: {{listen: '127.0.0.1:1', data_dir: /data}}}}",
            self.etcd.files.directory.display()
        );
        StoreClient::for_command(&Settings::parse(&yaml).expect("valid settings")).expect("a client")
    }
}

async fn assert_fails(client: &StoreClient, writes: &[Write], remedy: &str) {
    let error = client.compare_and_swap(Vec::new(), writes.to_vec(), TIMEOUT).await.expect_err(remedy);
    assert!(error.to_string().contains(remedy), "{error}");
}

async fn the_token_is_read_again(server: &ApiServer, client: &StoreClient) {
    for (token, remedy) in
        [("expired", "delete this pod"), ("guest", "bind a Role that allows patch on configmaps/c-primacy")]
    {
        server.etcd.shell(&format!("echo {token} > token"));
        assert_fails(client, &[put(LEASE, "a")], remedy).await;
    }
    server.etcd.shell("echo admin > token");
    commit(client, &[], &[put(LEASE, "a")]).await;
}

async fn a_key_expires(client: &StoreClient) {
    let lease = client.grant_lease(Duration::from_secs(1), TIMEOUT).await.expect("a lease");
    commit(client, &[], &[Write::PutExpiring(key("members/a"), "a".into(), lease)]).await;
    let deadline = Instant::now() + TIMEOUT;
    while get(client, "members/a").await.is_some() {
        assert!(Instant::now() < deadline, "the key stays");
        sleep(Duration::from_millis(200)).await;
    }
    client.grant_lease(Duration::from_secs(1), TIMEOUT).await.expect("a lease");
    assert_eq!(client.renew_lease(lease, TIMEOUT).await, Ok(false));
}

/// The client's copy of the object is outdated in each step.
async fn other_clients_change_the_object(server: &ApiServer, client: &StoreClient) {
    let old = commit(client, &[], &[put(LEASE, "a")]).await;
    server.request(
        "PATCH",
        "/c-primacy",
        &json!({"metadata": {"labels": {"team": "x"}}, "data": {"config": "{}"}}),
    );
    let old = commit(client, &[(LEASE, old)], &[put(LEASE, "b")]).await;
    let added = get(client, "config").await.expect("the key").revision;
    commit(client, &[("config", added)], &[put("config", "1")]).await;
    assert_fails(client, &[put("history", &"x".repeat(1 << 20))], "Too long").await;

    server.request("DELETE", "/c-primacy", &json!({}));
    commit(&server.client(), &[(LEASE, 0)], &[put(LEASE, "new")]).await;
    // With its recent copy of the deleted document, the client cannot tell whether the write was applied.
    let first = client.compare_and_swap(vec![(key(LEASE), old)], vec![put(LEASE, "c")], TIMEOUT).await;
    assert_ne!(first, Ok(true));
    let stale = super::transact(client, &[(LEASE, old)], &[put(LEASE, "c")]).await;
    assert!(matches!(stale, Outcome::Refused(..)));

    server.request("PATCH", "/c-primacy", &json!({"data": {"primacy.document": "{}"}}));
    let error = client.get_all(TIMEOUT).await.expect_err("an edited document").to_string();
    assert!(error.contains("kubectl delete -n default configmap c-primacy"), "{error}");
    server.request("DELETE", "/c-primacy", &json!({}));
}

/// The EndpointSlice shows that the cluster has had a leader.
async fn only_a_removed_cluster_is_bootstrapped_again(server: &ApiServer) {
    let slice = json!({"metadata": {"name": "c-primary", "annotations": {"primacy/epoch": "9"}}, "addressType": "IPv4"});
    let options = format!("-H 'Content-Type: application/json' -d '{slice}'");
    server.curl(&options, "apis/discovery.k8s.io/v1/namespaces/default/endpointslices");
    let client = server.client();
    let bootstrap = [put(LEASE, "a"), put("initialize", "")];
    assert_fails(&client, &bootstrap, "not running initdb").await;
    commit(&client, &[], &[put("initialize", "7")]).await;
    commit(&client, &[], &[Write::DeletePrefix(key(""))]).await;
    commit(&client, &[], &bootstrap).await;
    server.request("PATCH", "/c-primacy", &json!({"data": null}));
    assert_fails(&server.client(), &bootstrap, "not running initdb").await;
}

#[tokio::test]
async fn kubernetes_conforms() {
    let Some(server) = ApiServer::start().await else { return };
    let client = server.client();
    super::shares_the_behavior_of_etcd(&client, || server.client()).await;
    super::a_document_is_bounded(&client).await;
    the_token_is_read_again(&server, &client).await;
    a_key_expires(&client).await;
    other_clients_change_the_object(&server, &client).await;
    only_a_removed_cluster_is_bootstrapped_again(&server).await;

    server.request(
        "POST",
        "",
        &json!({"metadata": {"name": "c-config", "annotations": {"initialize": "7"}}}),
    );
    assert_fails(&server.client(), &[put(LEASE, "a"), put("initialize", "")], "Patroni keeps this cluster")
        .await;
}
