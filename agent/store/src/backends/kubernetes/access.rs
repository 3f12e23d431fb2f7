//! Finds the API server and the credentials: those of the pod's service account, or else those of a kubeconfig file.

use anyhow::{Context as _, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use primacy_member::http::Pool;
use primacy_member::settings::{Endpoint, Kubernetes, document};
use primacy_tls::{Client, Files, Secret, ServerVerification};
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::Value;
use std::env;
use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// What a client proves its identity with, besides a certificate.
#[derive(Default)]
pub(super) struct Credentials {
    token: Option<Secret>,
    pub token_file: Option<PathBuf>,
    /// Another user than root can have chosen `token_file`, and the server that receives its contents.
    is_chosen_by_user: bool,
    /// The certificates and keys that a kubeconfig file embeds. The TLS client reads them through `/proc`.
    embedded: Vec<File>,
}

impl Credentials {
    /// The `Authorization` header. The file is read each time, because the kubelet replaces it before the token expires.
    pub(super) fn authorization(&self) -> Result<Option<String>, String> {
        let read = |path| {
            if self.is_chosen_by_user {
                primacy_os::read_unprivileged(path)
            } else {
                std::fs::read_to_string(path)
            }
        };
        let token = match &self.token_file {
            Some(path) => Some(read(path).map_err(|error| {
                format!(
                    "could not read the token {}: {error}; mount the service account's token",
                    path.display()
                )
            })?),
            None => self.token.clone().map(|token| token.0),
        };
        Ok(token.map(|token| format!("Bearer {}", token.trim())))
    }

    /// The file that `section` names with `key`, or embeds with `KEY-data`.
    fn file(&mut self, section: &Value, key: &str, directory: &Path) -> anyhow::Result<Option<PathBuf>> {
        let Some(data) = section[format!("{key}-data")].as_str() else {
            return Ok(section[key].as_str().map(|path| directory.join(path)));
        };
        let data = BASE64_STANDARD.decode(data.trim()).with_context(|| format!("{key}-data"))?;
        let mut file = File::from(memfd_create(key, MemfdFlags::CLOEXEC)?);
        file.write_all(&data)?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        self.embedded.push(file);
        Ok(Some(path.into()))
    }
}

/// The error names the setting or the file to correct.
pub(super) fn find(settings: &Kubernetes) -> anyhow::Result<(Pool, Credentials)> {
    let service = env::var("KUBERNETES_SERVICE_HOST").ok().zip(env::var("KUBERNETES_SERVICE_PORT").ok());
    if let Some((host, port)) = service.filter(|_| settings.kubeconfig.is_none()) {
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let account = Path::new(SERVICE_ACCOUNT);
        let files = Files { trusted: Some(account.join("ca.crt")), ..Files::default() };
        let pool = pool(&format!("https://{host}:{port}"), files, ServerVerification::Names, settings)
            .context("could not use the pod's service account; set automountServiceAccountToken: true")?;
        return Ok((pool, Credentials { token_file: Some(account.join("token")), ..Credentials::default() }));
    }
    let listed =
        env::var_os("KUBECONFIG").and_then(|list| env::split_paths(&list).find(|path| path.exists()));
    let default = || env::home_dir().unwrap_or_default().join(".kube/config");
    let path = settings.kubeconfig.clone().or(listed).unwrap_or_else(default);
    from_kubeconfig(&path, settings)
        .with_context(|| format!("run this in a pod, or correct kubernetes.kubeconfig: {}", path.display()))
}

fn from_kubeconfig(path: &Path, settings: &Kubernetes) -> anyhow::Result<(Pool, Credentials)> {
    let file = document(&std::fs::read_to_string(path)?).map_err(anyhow::Error::msg)?;
    let named = |kind: &str, name: Option<&str>| {
        let mut all = file[format!("{kind}s")].as_array().into_iter().flatten();
        let found = all.find(|entry| entry["name"].as_str() == name).map(|entry| &entry[kind]);
        found.ok_or_else(|| anyhow!("no {kind} is named {:?}", name.unwrap_or_default()))
    };
    let context = named("context", settings.context.as_deref().or(file["current-context"].as_str()))?;
    let cluster = named("cluster", context["cluster"].as_str())?;
    let user = named("user", context["user"].as_str())?;
    if !user["exec"].is_null() || !user["auth-provider"].is_null() {
        bail!("credential plugins are not supported; give the user a token or a client certificate");
    }
    let directory = path.parent().unwrap_or(path);
    let mut credentials = Credentials {
        token: user["token"].as_str().map(|token| Secret(token.to_owned())),
        token_file: user["tokenFile"].as_str().map(|path| directory.join(path)),
        is_chosen_by_user: !primacy_os::is_controlled_by_root(&std::path::absolute(path)?),
        embedded: Vec::new(),
    };
    let files = Files {
        trusted: credentials.file(cluster, "certificate-authority", directory)?,
        certificate: credentials.file(user, "client-certificate", directory)?,
        key: credentials.file(user, "client-key", directory)?,
        password: None,
    };
    let is_insecure = cluster["insecure-skip-tls-verify"] == true;
    let check = if is_insecure { ServerVerification::Nothing } else { ServerVerification::Names };
    Ok((pool(cluster["server"].as_str().unwrap_or_default(), files, check, settings)?, credentials))
}

fn pool(url: &str, files: Files, check: ServerVerification, settings: &Kubernetes) -> anyhow::Result<Pool> {
    let invalid = || anyhow!("expected a server such as https://HOST:PORT, found {url:?}");
    let uri: hyper::Uri =
        url.parse().ok().filter(|uri: &hyper::Uri| uri.path() == "/").ok_or_else(invalid)?;
    let is_encrypted = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 });
    let endpoint: Endpoint =
        format!("{}:{port}", uri.host().unwrap_or_default()).parse().map_err(|_| invalid())?;
    let files = Files { trusted: settings.cacert.clone().or(files.trusted), ..files };
    Ok(Pool::new(endpoint, is_encrypted.then(|| Client::new(files, check, "http/1.1")).transpose()?))
}
