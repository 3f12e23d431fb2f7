//! Certificates to try things with; for tests.

use std::io;
use std::path::Path;
use std::process::Command;

use crate::Files;

/// Makes a certificate that signs itself, as authorities do, for `localhost`, `127.0.0.1` and the other `names`, such as
/// `DNS:a`. It is in the directory, with its key beside it, and lasts 30 days.
///
/// # Errors
/// If `openssl` isn't there, or doesn't do it.
pub fn self_signed_certificate(directory: &Path, name: &str, names: &[&str]) -> io::Result<Files> {
    let names = [&["DNS:localhost", "IP:127.0.0.1"], names].concat();
    let file = |end: &str| directory.join(format!("{name}.{end}"));
    let made = Command::new("openssl")
        .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30".split(' '))
        .args(["-subj", &format!("/CN={name}"), "-addext", &format!("subjectAltName={}", names.join(","))])
        .args(["-keyout".as_ref(), file("key").as_os_str(), "-out".as_ref(), file("crt").as_os_str()])
        .output()?;
    match made.status.success() {
        true => Ok(Files {
            trusted: Some(file("crt")),
            certificate: Some(file("crt")),
            key: Some(file("key")),
            password: None,
        }),
        false => Err(io::Error::other(String::from_utf8_lossy(&made.stderr).into_owned())),
    }
}
