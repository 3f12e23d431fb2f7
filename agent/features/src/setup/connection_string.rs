//! The connection strings that applications should use. They name no user, password or database.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use primacy_member::settings::Address;

/// With these options libpq finds the primary, and notices a lost host both while it sends and while it waits for a result.
/// The server's kernel answers keepalives, so they do not limit the duration of a query.
const LIBPQ_DIRECT: &str = "target_session_attrs=read-write connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 \
                            keepalives_interval=1 keepalives_count=2";

/// pgJDBC takes the timing of keepalives and retransmissions from the kernel's settings.
const JDBC_DIRECT: &str = "targetServerType=primary connectTimeout=2 tcpKeepAlive=true";

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

/// The servers to which an application connects.
pub struct Target {
    servers: Vec<Address>,
    /// The file of the CA's certificate on the application's host.
    ca: Option<String>,
    /// Further options for libpq and for pgJDBC, separated by spaces.
    libpq_options: &'static str,
    jdbc_options: &'static str,
}

impl Target {
    /// All members, among which the driver looks for the primary.
    pub fn members(servers: Vec<Address>, ca: Option<&str>) -> Target {
        Target { servers, ca: ca.map(str::to_owned), libpq_options: LIBPQ_DIRECT, jdbc_options: JDBC_DIRECT }
    }

    /// A proxy on the application's host. It ends the sessions on a lost primary, so the driver needs no timeouts.
    pub fn proxy(address: Address, ca: &str) -> Target {
        Target { servers: vec![address], ca: Some(ca.to_owned()), libpq_options: "", jdbc_options: "" }
    }

    /// A proxy's pooler on the loopback interface. It verifies the server's certificate itself.
    pub(super) fn pooler(address: Address) -> Target {
        Target {
            servers: vec![address],
            ca: None,
            libpq_options: "sslmode=disable",
            jdbc_options: "sslmode=disable",
        }
    }

    /// libpq's keywords and values.
    pub fn libpq(&self) -> String {
        let hosts: Vec<_> = self.servers.iter().map(|server| server.host.as_str()).collect();
        let mut ports: Vec<_> = self.servers.iter().map(|server| server.port.to_string()).collect();
        if ports.iter().all(|port| *port == ports[0]) {
            ports.truncate(1);
        }
        let mut words = vec![keyword("host", &hosts.join(",")), keyword("port", &ports.join(","))];
        words.extend(self.options(self.libpq_options).map(|(key, value)| keyword(key, value)));
        words.join(" ")
    }

    /// libpq's URI.
    pub fn uri(&self) -> String {
        self.url("postgresql", self.libpq_options)
    }

    /// pgJDBC's URL.
    pub fn jdbc(&self) -> String {
        self.url("jdbc:postgresql", self.jdbc_options)
    }

    fn url(&self, scheme: &str, options: &'static str) -> String {
        let servers: Vec<_> = self.servers.iter().map(ToString::to_string).collect();
        let parameter = |(key, value)| format!("{key}={}", utf8_percent_encode(value, RESERVED));
        let query: Vec<_> = self.options(options).map(parameter).collect();
        format!("{scheme}://{}/?{}", servers.join(","), query.join("&"))
    }

    fn options(&self, options: &'static str) -> impl Iterator<Item = (&str, &str)> {
        let options = options.split(' ').filter_map(|option| option.split_once('='));
        options
            .chain(self.ca.iter().flat_map(|ca| [("sslmode", "verify-full"), ("sslrootcert", ca.as_str())]))
    }
}

fn keyword(key: &str, value: &str) -> String {
    if value.contains(|c: char| c.is_whitespace() || matches!(c, '\'' | '\\')) {
        primacy_postgres::conninfo(&[(key, value.to_owned())])
    } else {
        format!("{key}={value}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: &str, port: u16) -> Address {
        Address { host: host.to_owned(), port }
    }

    #[test]
    fn each_member_has_its_own_port() {
        let target = |port| Target::members(vec![address("a", 1), address("fd00::2", port)], None);
        assert_eq!(target(1).libpq(), format!("host=a,fd00::2 port=1 {LIBPQ_DIRECT}"));
        assert!(target(2).libpq().starts_with("host=a,fd00::2 port=1,2 "));
        assert!(
            target(2).uri().starts_with("postgresql://a:1,[fd00::2]:2/?target_session_attrs=read-write&")
        );
        assert!(target(2).jdbc().starts_with("jdbc:postgresql://a:1,[fd00::2]:2/?targetServerType=primary&"));
    }

    #[test]
    fn the_path_of_the_ca_stays_text() {
        let target = Target::proxy(address("a", 1), "/it's a&b/ca.crt");
        assert!(target.libpq().ends_with(r" sslmode=verify-full sslrootcert='/it\'s a&b/ca.crt'"));
        assert!(target.jdbc().ends_with("sslmode=verify-full&sslrootcert=/it%27s%20a%26b/ca.crt"));
    }

    #[test]
    fn the_manual_and_the_chart_give_the_same_options() {
        let has = |path: &str, options: &str| {
            let text = std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR")));
            assert!(text.expect(path).contains(options), "{path} lacks {options}");
        };
        has("agent/packaging/helm/primacy/templates/NOTES.txt", LIBPQ_DIRECT);
        has("docs/getting-started/quick-start.md", LIBPQ_DIRECT);
        has("docs/operations/connecting.md", LIBPQ_DIRECT);
        has("docs/operations/connecting.md", &JDBC_DIRECT.replace(' ', "&"));
    }
}
