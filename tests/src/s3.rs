//! The shell commands for an S3 server with TLS and the bucket `backups`. They keep their files in the current directory.

use anyhow::Result;

use crate::system::stores;

/// The secret of the access key `backups`.
pub(crate) const SECRET: &str = "s3/secret+9c1e";

/// The URL of the server at `address`.
pub(crate) fn endpoint(address: &str) -> String {
    format!("https://{address}:8333")
}

/// Creates the server's files. Its certificate is `s3.crt`.
pub(crate) fn prepare(address: &str) -> String {
    let identity = serde_json::json!({"identities": [{"name": "backups", "actions": ["Admin", "Read", "Write", "List"],
        "credentials": [{"accessKey": "backups", "secretKey": SECRET}]}]});
    // pgBackRest 2.45 finds an IP address only in the common name of a certificate.
    format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN={address} -keyout s3.key -out s3.crt
         mkdir s3; echo '{identity}' > s3.json"
    )
}

/// Runs the server. It gets a private `/tmp`, because the fixed names of its sockets there would collide with those of another lab.
pub(crate) fn serve(address: &str) -> Result<String> {
    Ok(format!(
        "exec unshare --map-root-user --mount sh -ec 'mount -t tmpfs tmpfs /tmp; exec \"$@\"' sh \
         {} server -dir=s3 -ip={address} -volume.max=0 -master.volumeSizeLimitMB=500 -s3 \
         -s3.config=s3.json -s3.key.file=s3.key -s3.cert.file=s3.crt -s3.port.iceberg=0",
        stores::seaweedfs()?.display()
    ))
}

/// Creates the bucket, and fails unless it is writable.
pub(crate) fn create_bucket(address: &str) -> String {
    let curl = format!(
        "curl -sS --cacert s3.crt --aws-sigv4 aws:amz:us-east-1:s3 --user 'backups:{SECRET}' -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
    );
    let bucket = format!("{}/backups", endpoint(address));
    format!("{curl} -X PUT {bucket}; {curl} --fail -X PUT --data ready {bucket}/ready")
}
