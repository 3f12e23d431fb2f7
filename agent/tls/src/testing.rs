//! Certificates for tests.
#![allow(clippy::disallowed_methods, reason = "only tests use this module")]

use std::io;
use std::path::Path;
use std::process::Command;

use crate::files::Files;

/// Creates a self-signed CA certificate and its key in `directory`. It is valid for 30 days, for `localhost`,
/// `127.0.0.1` and the additional `names`, such as `DNS:a`.
///
/// # Errors
/// If `openssl` is not installed or fails.
pub fn self_signed_certificate(directory: &Path, name: &str, names: &[&str]) -> io::Result<Files> {
    let names = [&["DNS:localhost", "IP:127.0.0.1"], names].concat();
    let file = |end: &str| directory.join(format!("{name}.{end}"));
    let loaded = Command::new("openssl")
        .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30".split(' '))
        .args(["-subj", &format!("/CN={name}"), "-addext", &format!("subjectAltName={}", names.join(","))])
        .args(["-keyout".as_ref(), file("key").as_os_str(), "-out".as_ref(), file("crt").as_os_str()])
        .output()?;
    match loaded.status.success() {
        true => Ok(Files {
            trusted: Some(file("crt")),
            certificate: Some(file("crt")),
            key: Some(file("key")),
            password: None,
        }),
        false => Err(io::Error::other(String::from_utf8_lossy(&loaded.stderr).into_owned())),
    }
}
