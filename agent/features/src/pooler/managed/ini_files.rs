//! Generates PgBouncer's files.

use super::directory::{CANCEL_PORT, Directory};
use super::placement::{Peer, Placement};
use crate::pooler::control::{PAUSED_FILE, SERVING_FILE};
use crate::pooler::keys;
use crate::pooler::protocol::Roles;
use anyhow::Context as _;
use primacy_member::host::secret;
use primacy_member::settings::{PgBouncer, PoolerSettings, Settings};
use primacy_os::text_files;
use primacy_tls::ServerVerification;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

const ROLES_FILE: &str = "roles.txt";
const CA_FILE: &str = "ca.crt";

const POOL_SIZE: &str = "20";

/// How long a client may wait. The pause of a major upgrade must fit, and it grows with the number of tables.
const CLIENT_WAIT: Duration = Duration::from_secs(600);

/// How much longer than the proxy PgBouncer waits for a server. It rejects clients after a login has timed out.
const CONNECT_MARGIN: Duration = Duration::from_secs(15);

/// The settings that `proxy.pooler.settings` can override, besides those that depend on the proxy's.
const DEFAULTS: [(&str, &str); 11] = [
    ("default_pool_size", POOL_SIZE),
    ("ignore_startup_parameters", "extra_float_digits"),
    ("listen_backlog", "4096"),
    ("log_connections", "0"),
    ("log_disconnections", "0"),
    ("log_stats", "0"),
    ("max_client_conn", "10000"),
    ("max_prepared_statements", "200"),
    ("query_wait_notify", "0"),
    ("server_login_retry", "0.1"),
    ("server_reset_query_always", "1"),
];

/// Ends a session's state after each transaction, except for prepared statements. `DISCARD ALL` would also remove those that
/// PgBouncer has prepared for its clients, so each transaction would prepare them again.
///
/// PgBouncer ignores an error of this query, so an error ends the session. It sends the query from a buffer of 512 bytes.
const RESET: &str = "SET LOCAL exit_on_error=on;RESET SESSION AUTHORIZATION;RESET ROLE;CLOSE ALL;UNLISTEN *;DISCARD TEMP;DISCARD SEQUENCES";

/// The rest of that query. Its cast fails for the state that ends the session instead:
///
/// - Before version 18, PostgreSQL does not report that it has reset `search_path`. PgBouncer would take the value from a client's
///   connection string for still being set.
/// - Removing only the statements of SQL's `PREPARE` needs a `DO` block, which would double the cost of each reset.
const RESET_OR_FAIL: &str = "SELECT pg_catalog.pg_advisory_unlock_all(),CASE \
    WHEN pg_catalog.current_setting('search_path')<>pg_catalog.set_config('search_path',NULL,false)\
    AND pg_catalog.current_setting('server_version_num')::int<180000 THEN'search_path was set'\
    WHEN EXISTS(SELECT FROM pg_catalog.pg_prepared_statement()WHERE from_sql)THEN'PREPARE was used'END::int;RESET ALL";

/// Reads the first key in `path`.
pub(super) fn read_key(path: &Path) -> anyhow::Result<String> {
    let text = text_files::read(path).context("proxy.pooler.key_file")?;
    let key = keys::lines(&text).next().map(str::to_owned);
    key.with_context(|| {
        format!("proxy.pooler.key_file: {} has no key of at least 16 characters", path.display())
    })
}

/// Reads `ctl.cacert`, if it is set.
pub(super) fn read_ca(proxy: &Settings) -> anyhow::Result<String> {
    let text = proxy.rest.client_tls.trusted.as_deref().map(text_files::read).transpose()?;
    Ok(text.unwrap_or_default())
}

/// Whether this is the name of one of PgBouncer's settings for TLS.
pub(super) fn is_tls(name: &str) -> bool {
    name.contains("_tls_")
}

/// The value of `default_pool_size`.
pub(super) fn pool_size(pooler: &PoolerSettings) -> &str {
    pooler.settings.get("default_pool_size").map_or(POOL_SIZE, String::as_str)
}

/// The contents of the files, apart from the roles.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    serving: String,
    paused: String,
    ca: String,
}

impl Contents {
    /// This method blocks.
    pub(super) fn write(&self, directory: &Directory) -> anyhow::Result<()> {
        directory.write(CA_FILE, &self.ca)?;
        directory.write(PAUSED_FILE, &self.paused)?;
        directory.write(SERVING_FILE, &self.serving)
    }
}

/// The content of the file with the roles. It has no `Debug`, so that it cannot be logged by accident.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct RolesFile(String);

impl RolesFile {
    /// This method blocks.
    pub(super) fn write(&self, directory: &Directory) -> anyhow::Result<()> {
        directory.write(ROLES_FILE, &self.0)
    }
}

/// Generates the files of one PgBouncer process.
pub(super) struct Generator {
    /// The login of the admin user.
    admin: PgBouncer,
    placement: Placement,
    directory: Directory,
    /// All roles that PgBouncer has known. Version 1.26.1 admits a removed one with an empty password, so it gets `no_password`.
    known: BTreeSet<String>,
    no_password: String,
}

impl Generator {
    pub(super) fn new(
        admin: PgBouncer,
        placement: Placement,
        directory: Directory,
    ) -> anyhow::Result<Generator> {
        Ok(Generator {
            admin,
            placement,
            directory,
            known: BTreeSet::new(),
            no_password: secret::generate()?,
        })
    }

    /// `ca` is the content of `ctl.cacert`.
    pub(super) fn contents(&self, proxy: &Settings, pooler: &PoolerSettings, ca: String) -> Contents {
        let port = self.placement.listen.port;
        let peer = |peer: &Peer| {
            format!(
                "{} = host={} port={port}
",
                peer.id,
                quoted(&peer.socket_dir)
            )
        };
        let peers: String = self.placement.peers.iter().map(peer).collect();
        let settings = self.settings(proxy, pooler);
        let file = |server: String| {
            format!(
                "[databases]
* = {server}
primacy_pause = port=1

[peers]
{peers}
[pgbouncer]
{settings}"
            )
        };
        let server = self.placement.server_address();
        Contents {
            serving: file(format!("host={} port={}", server.host, server.port)),
            paused: file(format!("host={} port={CANCEL_PORT}", quoted(self.directory.path()))),
            ca,
        }
    }

    fn settings(&self, proxy: &Settings, pooler: &PoolerSettings) -> String {
        let mut values: BTreeMap<&str, String> =
            DEFAULTS.map(|(name, value)| (name, value.to_owned())).into();
        let connect_timeout = proxy.proxy.ports.limits.hold_timeout + CONNECT_MARGIN;
        values.insert("server_connect_timeout", connect_timeout.as_secs().to_string());
        values.insert("query_wait_timeout", CLIENT_WAIT.as_secs().to_string());
        values.insert("client_login_timeout", CLIENT_WAIT.as_secs().to_string());
        values.insert("server_tls_sslmode", sslmode(proxy).to_owned());
        if proxy.rest.client_tls.trusted.is_some() {
            values.insert("server_tls_ca_file", CA_FILE.to_owned());
        }
        values.extend(pooler.settings.iter().map(|(name, value)| (name.as_str(), value.clone())));
        let tracks_statements = values.get("max_prepared_statements").is_some_and(|count| count != "0");
        values.entry("server_reset_query").or_insert(reset_query(tracks_statements));
        values.extend([
            ("admin_users", self.admin.username.clone()),
            ("auth_file", ROLES_FILE.to_owned()),
            ("auth_type", "scram-sha-256".to_owned()),
            ("listen_addr", self.placement.listen.host.clone()),
            ("listen_port", self.placement.listen.port.to_string()),
            ("peer_id", self.placement.peer_id().to_string()),
            ("pool_mode", "transaction".to_owned()),
            ("so_reuseport", "1".to_owned()),
            ("unix_socket_dir", self.directory.socket_dir().display().to_string()),
        ]);
        values.iter().map(|(name, value)| format!("{name} = {value}\n")).collect()
    }

    pub(super) fn roles(&mut self, roles: &Roles) -> RolesFile {
        // The file has one role on each line.
        let names = roles.verifiers.keys().filter(|name| !name.contains(char::is_control));
        self.known.extend(names.cloned());
        let admin_password = self.admin.password.as_ref().map_or(&self.no_password, |password| &password.0);
        let mut text = role_line(&self.admin.username, admin_password);
        // PgBouncer inserts each role into a sorted list, which it searches from the beginning.
        for name in self.known.iter().rev() {
            text += &role_line(name, roles.verifiers.get(name).unwrap_or(&self.no_password));
        }
        RolesFile(text)
    }
}

fn reset_query(tracks_statements: bool) -> String {
    let deallocate = if tracks_statements { "" } else { "DEALLOCATE ALL;" };
    format!("{RESET};{deallocate}{RESET_OR_FAIL}")
}

/// A path as a value in a connection string.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', "''"))
}

fn role_line(name: &str, password: &str) -> String {
    format!("\"{}\" \"{}\"\n", name.replace('"', "\"\""), password.replace('"', "\"\""))
}

/// PostgreSQL's certificate is checked like that of the REST API.
fn sslmode(proxy: &Settings) -> &'static str {
    match proxy.rest.check {
        _ if proxy.rest.client_tls.trusted.is_none() => "prefer",
        ServerVerification::Names => "verify-full",
        ServerVerification::Authority => "verify-ca",
        ServerVerification::Nothing => "require",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reset_query_fits_into_pgbouncers_buffer() {
        let header_and_terminator = 6;
        assert!(reset_query(false).len() + header_and_terminator <= 512);
    }
}
