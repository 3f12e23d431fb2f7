//! TLS connections between members.

use crate::common::{Node, as_postgres, join_as_standby, runtime, soon, start_new_primary};
use primacy_postgres::{Settings, TimelineHistory};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Creates a self-signed certificate for 127.0.0.1 and its key.
fn certificate(dir: &Path) -> [PathBuf; 2] {
    let files = ["server.crt", "server.key"].map(|name| dir.join(name));
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-nodes", "-days", "2", "-subj", "/CN=127.0.0.1"]);
    openssl.args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]);
    openssl
        .args(["-addext", "subjectAltName=IP:127.0.0.1", "-out"])
        .arg(&files[0])
        .arg("-keyout")
        .arg(&files[1]);
    let done = openssl.output().expect("this test needs openssl");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    files
}

/// Makes a node connect to other members only if they present this certificate.
fn trusts(certificate: &Path) -> impl FnOnce(&mut Settings) {
    let file = certificate.to_string_lossy().into_owned();
    move |settings| {
        for user in [&mut settings.replication, &mut settings.rewind] {
            user.connection = vec![("sslmode", "verify-full".to_owned()), ("sslrootcert", file.clone())];
        }
    }
}

#[test]
fn tls_member_rejects_a_source_with_another_certificate() {
    if as_postgres("tls::tls_member_rejects_a_source_with_another_certificate") {
        runtime().block_on(async {
            let a = Node::new("a");
            let b = Node::new("b");
            let [own, key] = certificate(&a.root);
            let [other, _] = certificate(&b.root);
            let a = start_new_primary(a.reconfigured(|settings| {
                let text = |path: &Path| path.to_string_lossy().into_owned();
                let files =
                    [("ssl", "on".into()), ("ssl_cert_file", text(&own)), ("ssl_key_file", text(&key))];
                let config = &mut settings.desired;
                config.parameters.extend(files.map(|(name, value)| (name.to_owned(), value)));
                config.pg_hba =
                    ["all", "replication"].map(|what| format!("hostnossl {what} all all reject")).into();
            }));
            let a = a.await;

            let b = b.reconfigured(trusts(&other));
            let refused = b.postgres.clone_from(&a.upstream(), &json!({}), soon()).await.unwrap_err();
            assert!(refused.to_string().contains("certificate verify failed"), "{refused}");

            let b = join_as_standby(b.reconfigured(trusts(&own)), &a, &TimelineHistory::new()).await;
            let secured = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)";
            assert_eq!(a.query(secured), "t");
            assert!(
                !b.postgres.source_lacks_wal(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap()
            );
        });
    }
}
