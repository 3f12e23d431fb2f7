//! Tests of the `consul`, `zookeeper` and `kubernetes` sections.

use super::unsupported::Prevents;
use super::{Permission, Settings, StoreKind};

fn read(sections: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
    let yaml = format!(
        "{{scope: s, name: n, restapi: {{listen: localhost}}, postgresql: {{listen: localhost, data_dir: /d}}, {sections}}}"
    );
    let variables = variables.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    Settings::read(&yaml, None, variables)
        .map(|(settings, _)| settings)
        .map_err(|invalid| invalid.to_string())
}

#[test]
fn consul_has_patronis_ways_to_name_its_agent() {
    for (keys, endpoint, has_tls) in [
        ("host: a", "a:8500", false),
        ("host: 'a:1', port: 2", "a:2", false),
        ("host: a, url: 'https://b:3/', verify: false", "b:3", true),
        ("url: 'http://b:3/v1/'", "b:3", false),
        ("host: a, scheme: https, verify: 'off'", "a:8500", true),
        ("register_service: true", "127.0.0.1:8500", false),
    ] {
        let store = read(&format!("consul: {{{keys}}}"), &[]).expect(keys).store;
        assert_eq!(
            (store.name(), store.endpoints.concat().as_str(), store.tls.is_some()),
            ("Consul", endpoint, has_tls)
        );
    }
}

#[test]
fn the_check_interval_has_consuls_syntax() {
    for (text, expected) in [("500ms", 500), ("1.5s", 1_500), ("1m", 60_000), ("1m30s", 90_000), ("2", 2_000)]
    {
        let section = format!("consul: {{register_service: true, service_check_interval: {text}}}");
        let StoreKind::Consul(consul) = read(&section, &[]).expect(text).store.kind else { panic!("{text}") };
        assert_eq!(consul.service.expect("a service").check_interval.as_millis(), expected);
    }
}

#[test]
fn consuls_own_variables_supply_missing_keys() {
    let variables = [
        ("CONSUL_HTTP_ADDR", "b:1"),
        ("CONSUL_HTTP_SSL", "true"),
        ("CONSUL_HTTP_SSL_VERIFY", "false"),
        ("CONSUL_HTTP_TOKEN", "t"),
    ];
    for (section, endpoint, has_tls) in [
        ("consul: {dc: x}", "b:1", true),
        ("consul: {host: a}", "a:8500", true),
        ("consul: {url: 'http://a'}", "a:8500", false),
        ("etcd3: {host: a}", "a:2379", false),
    ] {
        let Settings { store, unsupported, .. } = read(section, &variables).expect(section);
        assert_eq!(
            (store.endpoints.concat().as_str(), store.tls.is_some()),
            (endpoint, has_tls),
            "{section}"
        );
        assert!(unsupported.is_empty(), "{section}");
    }
}

#[test]
fn variables_alone_configure_a_store() {
    let variables = [
        ("PATRONI_CONSUL_HOST", "a"),
        ("PATRONI_CONSUL_PORT", "tcp://10.0.0.1:1"),
        ("PATRONI_CONSUL_TOKEN", "007"),
        ("PATRONI_CONSUL_REGISTER_SERVICE", "true"),
        ("PATRONI_CONSUL_SERVICE_TAGS", "[x, y]"),
    ];
    let store = read("", &variables).expect("valid").store;
    let StoreKind::Consul(consul) = store.kind else { panic!("{store:?}") };
    assert_eq!(
        (store.endpoints.concat().as_str(), consul.token.expect("a token").0.as_str()),
        ("a:8500", "007")
    );
    assert_eq!(consul.service.expect("a service").tags, ["x", "y"]);

    let variables = [
        ("PATRONI_ZOOKEEPER_HOSTS", "'a:1','b/apps/pg'"),
        ("PATRONI_ZOOKEEPER_AUTH_DATA", "{digest: 'u:p'}"),
        ("PATRONI_ZOOKEEPER_SET_ACLS", "{CN=pg: [all], 'digest:u:x': [READ, write]}"),
    ];
    let store = read("", &variables).expect("valid").store;
    let StoreKind::ZooKeeper(zookeeper) = store.kind else { panic!("{store:?}") };
    assert_eq!((store.endpoints.join(",").as_str(), zookeeper.chroot.as_str()), ("a:1,b:2181", "/apps/pg"));
    assert_eq!(zookeeper.credentials[0].1.0, "u:p");
    let acl: Vec<_> =
        zookeeper.acl.iter().map(|(scheme, id, all)| (&scheme[..], &id[..], &all[..])).collect();
    assert_eq!(
        acl,
        [
            ("x509", "CN=pg", &[Permission::All][..]),
            ("digest", "u:x", &[Permission::Read, Permission::Write])
        ]
    );
}

#[test]
fn patronis_variables_configure_kubernetes() {
    let variables = [
        ("PATRONI_KUBERNETES_LABELS", "{application: patroni, version: 15}"),
        ("PATRONI_KUBERNETES_SCOPE_LABEL", "cluster"),
        ("PATRONI_KUBERNETES_USE_ENDPOINTS", "true"),
        ("PATRONI_KUBERNETES_POD_IP", "10.0.0.1"),
        ("PATRONI_KUBERNETES_PORTS", r#"[{"name": "postgresql", "port": "5433"}, {}]"#),
    ];
    let settings = read("ctl: {verify_name: false}", &variables).expect("valid");
    let StoreKind::Kubernetes(kubernetes) = settings.store.kind else { panic!("{:?}", settings.store) };
    assert_eq!(
        format!("{:?}", kubernetes.labels),
        r#"{"application": "patroni", "cluster": "s", "version": "15"}"#
    );
    let ports = kubernetes.endpoint.expect("an endpoint").ports;
    assert_eq!(
        Vec::from_iter(ports.iter().map(|port| (&port.name[..], port.number))),
        [("postgresql", 5433), ("", 5432)]
    );
    assert_eq!(settings.rest.check, primacy_tls::ServerVerification::Authority);
}

#[test]
fn mistakes_name_their_key() {
    for (sections, start) in [
        ("consul: {host: a}, zookeeper: {hosts: b}", "consul: zookeeper is configured too; keep only"),
        ("consul: {host: a, port: x}", "consul.port: "),
        ("consul: {host: a, scheme: tls}", "consul.scheme: "),
        ("consul: {host: a, token: 'a b'}", "consul.token: "),
        (
            "consul: {register_service: true, service_check_interval: often}",
            "consul.service_check_interval: ",
        ),
        ("kubernetes: {namespace: My_Space}", "kubernetes.namespace: "),
        ("kubernetes: {use_endpoints: true}", "kubernetes.pod_ip: "),
        ("kubernetes: {use_endpoints: true, pod_ip: '::1', ports: 5432}", "kubernetes.ports: "),
        ("zookeeper: {use_ssl: true}", "zookeeper.hosts: "),
        ("zookeeper: {hosts: 'zk://a:1'}", "zookeeper.hosts: "),
        ("zookeeper: {hosts: a, set_acls: {x: [EVERYTHING]}}", "zookeeper.set_acls: "),
        ("zookeeper: {hosts: a, use_ssl: true, cacert: /missing}", "zookeeper: TLS: /missing"),
    ] {
        let error = read(sections, &[]).expect_err(sections);
        assert!(error.starts_with(start), "{sections}: {error}");
    }
}

#[test]
fn a_second_store_beside_etcd_prevents_joining() {
    let settings = read("etcd3: {host: a}, consul: {host: b}", &[]).expect("an existing member starts");
    let [second] = &settings.unsupported[..] else { panic!("{:?}", settings.unsupported) };
    assert!(settings.store.is_etcd() && second.prevents == Prevents::Joining);
    assert!(second.to_string().starts_with("consul: etcd is configured too; keep only"), "{second}");
}
