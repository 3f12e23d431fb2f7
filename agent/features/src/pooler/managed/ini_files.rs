//! Generates PgBouncer's files. They contain the roles' verifiers, and exist only while the proxy runs.

use crate::pooler::control::Program;
use crate::pooler::keys;
use crate::pooler::protocol::Roles;
use anyhow::Context as _;
use primacy_member::host::secret;
use primacy_member::settings::{Address, PgBouncer, PoolerSettings, Settings};
use primacy_os::text_files;
use primacy_tls::ServerVerification;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::{NamedTempFile, TempDir};

pub(super) const MAIN_FILE: &str = "pgbouncer.ini";
const ROLES_FILE: &str = "roles.txt";
const CA_FILE: &str = "ca.crt";
const SOCKET_DIR: &str = "socket";

/// How long a client may wait. The pause of a major upgrade must fit, and it grows with the number of tables.
const CLIENT_WAIT: Duration = Duration::from_secs(600);

/// How much longer than the proxy PgBouncer waits for a server. It rejects clients after a login has timed out.
const CONNECT_MARGIN: Duration = Duration::from_secs(15);

/// The settings that `proxy.pooler.settings` can override, besides those that depend on the proxy's.
const DEFAULTS: [(&str, &str); 7] = [
    ("ignore_startup_parameters", "extra_float_digits"),
    ("log_connections", "0"),
    ("log_disconnections", "0"),
    ("log_stats", "0"),
    ("max_client_conn", "10000"),
    ("server_login_retry", "0.1"),
    ("server_reset_query_always", "1"),
];

/// Ends a session's state after each transaction, except for prepared statements. `DISCARD ALL` would also remove those that
/// PgBouncer has prepared for its clients, which 1.21 does not notice.
///
/// PgBouncer ignores an error of this query, so an error ends the session. It sends the query from a buffer of 512 bytes.
const RESET: &str = "SET LOCAL exit_on_error=on; SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; RESET ALL; \
    SET LOCAL exit_on_error=on; CLOSE ALL; UNLISTEN *; DISCARD TEMP; DISCARD SEQUENCES; SELECT pg_catalog.pg_advisory_unlock_all()";

/// Removes the statements of SQL's `PREPARE`, and keeps those of the protocol.
const DEALLOCATE_SQL: &str = "DO $$DECLARE n text; BEGIN FOR n IN SELECT name FROM pg_catalog.pg_prepared_statements WHERE from_sql \
    LOOP EXECUTE pg_catalog.format('DEALLOCATE %I', n); END LOOP; END$$";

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

/// The contents of the files. They have no `Debug`, so that they cannot be logged by accident.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    main: String,
    roles: String,
    ca: String,
}

/// Generates the files of one PgBouncer process.
pub(super) struct Generator {
    program: Program,
    /// The login of the admin user.
    admin: PgBouncer,
    server: Address,
    socket_dir: PathBuf,
    /// All roles that PgBouncer has known. It gives a removed one an empty password, so such a role gets `no_password` instead.
    known: BTreeSet<String>,
    no_password: String,
}

impl Generator {
    pub(super) fn new(
        program: Program,
        admin: PgBouncer,
        server: Address,
        directory: &Directory,
    ) -> anyhow::Result<Generator> {
        let socket_dir = directory.0.join(SOCKET_DIR);
        Ok(Generator {
            program,
            admin,
            server,
            socket_dir,
            known: BTreeSet::new(),
            no_password: secret::generate()?,
        })
    }

    /// `ca` is the content of `ctl.cacert`.
    pub(super) fn generate(
        &mut self,
        proxy: &Settings,
        pooler: &PoolerSettings,
        roles: &Roles,
        ca: String,
    ) -> Contents {
        Contents { main: self.main(proxy, pooler), roles: self.roles(roles), ca }
    }

    fn main(&self, proxy: &Settings, pooler: &PoolerSettings) -> String {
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
        if self.program.prepares_statements() {
            values.insert("max_prepared_statements", "200".to_owned());
        }
        values.extend(pooler.settings.iter().map(|(name, value)| (name.as_str(), value.clone())));
        let tracks_statements = values.get("max_prepared_statements").is_some_and(|count| count != "0");
        let deallocate = if tracks_statements { DEALLOCATE_SQL } else { "DEALLOCATE ALL" };
        values.entry("server_reset_query").or_insert(format!("{RESET}; {deallocate}"));
        values.extend([
            ("admin_users", self.admin.username.clone()),
            ("auth_file", ROLES_FILE.to_owned()),
            ("auth_type", "scram-sha-256".to_owned()),
            ("listen_addr", pooler.listen.host.clone()),
            ("listen_port", pooler.listen.port.to_string()),
            ("pool_mode", "transaction".to_owned()),
            ("unix_socket_dir", self.socket_dir.display().to_string()),
        ]);
        let server = &self.server;
        let host = match server.host.as_str() {
            "0.0.0.0" => "127.0.0.1",
            "::" => "::1",
            host => host,
        };
        let lines: String = values.iter().map(|(name, value)| format!("{name} = {value}\n")).collect();
        format!(
            "[databases]\n* = host={host} port={}\nprimacy_pause = port=1\n\n[pgbouncer]\n{lines}",
            server.port
        )
    }

    fn roles(&mut self, roles: &Roles) -> String {
        // The file has one role on each line.
        let names = roles.verifiers.keys().filter(|name| !name.contains(char::is_control));
        self.known.extend(names.cloned());
        let admin_password = self.admin.password.as_ref().map_or(&self.no_password, |password| &password.0);
        let mut text = role_line(&self.admin.username, admin_password);
        for name in &self.known {
            text += &role_line(name, roles.verifiers.get(name).unwrap_or(&self.no_password));
        }
        text
    }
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

/// PgBouncer's working directory. If the proxy runs as root, PgBouncer's user owns the files, but cannot replace them.
#[derive(Clone)]
pub(super) struct Directory(PathBuf);

impl Directory {
    /// Prefers the directory that systemd provides for `RuntimeDirectory`, which is in memory.
    pub(super) fn create() -> io::Result<TempDir> {
        let provided = std::env::var_os("RUNTIME_DIRECTORY").unwrap_or_default();
        let parent = std::env::split_paths(&provided).find(|path| path.is_absolute());
        let parent = std::path::absolute(parent.unwrap_or_else(std::env::temp_dir))?;
        let directory = tempfile::Builder::new().prefix("primacy-pooler-").tempdir_in(parent)?;
        fs::set_permissions(directory.path(), Permissions::from_mode(0o711))?;
        let sockets = directory.path().join(SOCKET_DIR);
        fs::DirBuilder::new().mode(0o700).create(&sockets)?;
        give_to_pgbouncer(&sockets)?;
        Ok(directory)
    }

    pub(super) fn at(path: &Path) -> Directory {
        Directory(path.to_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn socket(&self, port: u16) -> PathBuf {
        self.0.join(SOCKET_DIR).join(format!(".s.PGSQL.{port}"))
    }

    /// This method blocks.
    pub(super) fn write(&self, contents: &Contents) -> anyhow::Result<()> {
        for (name, text) in
            [(CA_FILE, &contents.ca), (ROLES_FILE, &contents.roles), (MAIN_FILE, &contents.main)]
        {
            let path = self.0.join(name);
            self.replace(&path, text).with_context(|| format!("could not write {}", path.display()))?;
        }
        Ok(())
    }

    fn replace(&self, path: &Path, text: &str) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(&self.0)?;
        file.write_all(text.as_bytes())?;
        give_to_pgbouncer(file.path())?;
        file.persist(path)?;
        Ok(())
    }
}

fn give_to_pgbouncer(path: &Path) -> io::Result<()> {
    match primacy_os::command_user() {
        Some(user) => std::os::unix::fs::chown(path, Some(user.uid()), Some(user.gid())),
        None => Ok(()),
    }
}
