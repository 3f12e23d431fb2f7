//! A client configuration: a file that only says how to reach the store and the REST API, as for patronictl.

use super::keys;
use std::str::FromStr;

/// The options of a command that override or complete its configuration.
#[derive(Clone, Debug, Default)]
pub struct ClientOptions {
    /// The cluster named on the command line. It replaces the `scope` of a client configuration.
    pub scope: Option<String>,
    /// `--dcs-url`. It makes any file a client configuration.
    pub store: Option<StoreUrl>,
    /// patronictl's variable `DCS_URL`, which applies only to a client configuration.
    pub store_variable: Option<String>,
    /// Whether the members' certificates are accepted without verification.
    pub insecure: bool,
}

impl ClientOptions {
    /// Whether the store's address comes from these options.
    pub(super) fn names_store(&self, is_client_file: bool) -> bool {
        is_client_file && (self.store.is_some() || self.store_variable.is_some())
    }
}

/// patronictl's `[STORE://][HOST][:PORT][/NAMESPACE]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreUrl {
    scheme: String,
    host: String,
    namespace: Option<String>,
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<StoreUrl, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("etcd3", text));
        if !["etcd", "etcd3", "consul", "zookeeper"].contains(&scheme) {
            return Err(format!(
                "{scheme} is not supported as a store; use etcd3://, consul:// or zookeeper://HOST:PORT/NAMESPACE"
            ));
        }
        let (host, namespace) = rest.split_once('/').unwrap_or((rest, ""));
        let default = if host.is_empty() || host.starts_with(':') { "localhost" } else { "" };
        let namespace = Some(namespace.to_owned()).filter(|namespace| !namespace.is_empty());
        Ok(StoreUrl { scheme: scheme.to_owned(), host: format!("{default}{host}"), namespace })
    }
}

/// Applies the options, and returns whether `file` is a client configuration. Such a file gets placeholders for the keys
/// that only a member has; [`Settings::client_only`](super::Settings::client_only) keeps commands from using them.
pub(super) fn apply(file: &mut keys::File, options: &ClientOptions) -> Result<bool, String> {
    if options.insecure {
        file.ctl.insecure = Some(true);
    }
    let is_member =
        file.postgresql.data_dir.is_some() || file.postgresql.listen.is_some() || file.primacy.etcd.is_some();
    if is_member && options.store.is_none() {
        return Ok(false);
    }
    let from_variable = || options.store_variable.as_deref().map(StoreUrl::from_str).transpose();
    let store = options.store.clone().map_or_else(from_variable, |store| Ok(Some(store)));
    if let Some(store) = store.map_err(|why| format!("DCS_URL: {why}"))? {
        file.etcd = keys::Etcd::default();
        file.etcd3 = keys::Etcd::default();
        file.consul = keys::Consul::default();
        file.zookeeper = keys::ZooKeeper::default();
        file.kubernetes = keys::Kubernetes::default();
        match store.scheme.as_str() {
            "consul" => file.consul.host = Some(store.host),
            "zookeeper" => file.zookeeper.hosts = Some(keys::OneOrMany::One(store.host)),
            _ => file.etcd3.host = Some(store.host),
        }
        file.namespace = store.namespace.or(file.namespace.take());
    }
    file.scope = options.scope.clone().or(file.scope.take());
    if file.scope.is_none() {
        return Err("scope: missing; set it, or name the cluster after the command".to_owned());
    }
    file.kubernetes.use_endpoints = None;
    file.name = Some("primacy-client".to_owned());
    file.primacy = keys::Primacy::default();
    file.restapi.listen = Some("127.0.0.1:1".to_owned());
    file.restapi.connect_address = None;
    file.postgresql.listen = Some("127.0.0.1:2".to_owned());
    file.postgresql.connect_address = None;
    file.postgresql.data_dir = Some("/dev/null/none".to_owned());
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    const CLIENT: &str = "{scope: shop, etcd3: {hosts: 'a:1', username: u, password: p}}";
    const MEMBER: &str = "{scope: shop, name: n, etcd3: {host: 'a:1'}, restapi: {listen: localhost}, \
                          postgresql: {listen: localhost, data_dir: /d}}";

    fn read(yaml: &str, options: &ClientOptions) -> Result<Settings, String> {
        let read = Settings::read_for(yaml, None, std::iter::empty(), Some(options));
        read.map(|(settings, _)| settings).map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn a_client_file_is_enough_for_commands_but_not_for_an_agent() {
        let settings = read(CLIENT, &ClientOptions::default()).expect("valid");
        assert!(settings.client_only && settings.prefix == "/service/shop/");
        Settings::parse(CLIENT).expect_err("no member");
        let why = read("{etcd3: {host: a}}", &ClientOptions::default()).expect_err("no scope");
        assert!(why.contains("name the cluster after the command"), "{why}");
        let why =
            read(&MEMBER.replace(", data_dir: /d", ""), &ClientOptions::default()).expect_err("incomplete");
        assert!(why.contains("postgresql.data_dir: missing"), "{why}");
    }

    #[test]
    fn the_command_line_overrides_only_a_client_file() {
        let store_variable = Some("b:2".to_owned());
        let options =
            ClientOptions { scope: Some("other".to_owned()), store_variable, ..ClientOptions::default() };
        let summary =
            |yaml| read(yaml, &options).map(|it| (it.scope, it.store.endpoints.concat(), it.client_only));
        assert_eq!(summary(CLIENT), Ok(("other".to_owned(), "b:2".to_owned(), true)));
        assert_eq!(summary(MEMBER), Ok(("shop".to_owned(), "a:1".to_owned(), false)));
    }

    #[test]
    fn a_store_url_replaces_the_section() {
        for (url, endpoint, prefix) in [
            ("etcd3://b:2/my/space", "b:2", "/my/space/shop/"),
            ("etcd://:2399/", "localhost:2399", "/service/shop/"),
            ("consul://b", "b:8500", "/service/shop/"),
            ("zookeeper://b/space", "b:2181", "/space/shop/"),
            ("[::1]", "[::1]:2379", "/service/shop/"),
        ] {
            let options = ClientOptions { store: Some(url.parse().expect(url)), ..ClientOptions::default() };
            let Settings { store, prefix: found, .. } = read(CLIENT, &options).expect(url);
            assert_eq!(
                (store.endpoints.concat().as_str(), found.as_str(), store.user),
                (endpoint, prefix, None)
            );
        }
        assert!("raft://a".parse::<StoreUrl>().is_err_and(|why| why.starts_with("raft is not supported")));
    }
}
