//! `primacy generate-config`: a configuration for a PostgreSQL that is there.

use super::{Code, Failure, GenerateArgs, dynamic, print};
use crate::store::dynamic::Section;
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write as _;
use std::net::UdpSocket;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;

/// What it says of itself. Where its files are, and what it listens on, have places of their own in the configuration.
const QUESTION: &str = "\
SELECT json_build_object(
  'data_dir', current_setting('data_directory'), 'scope', current_setting('cluster_name'),
  'config_file', current_setting('config_file'), 'bin_dir', (SELECT setting FROM pg_config WHERE name = 'BINDIR'),
  'listen', current_setting('listen_addresses'), 'port', current_setting('port'), 'superuser', current_user,
  'replication', (SELECT min(rolname) FROM pg_roles WHERE rolreplication AND rolcanlogin AND NOT rolsuper),
  'parameters', (SELECT json_object_agg(name, value ORDER BY name, place) FROM (
      SELECT name, setting AS value, 1 AS place FROM pg_file_settings WHERE applied
      UNION ALL SELECT name, current_setting(name), 2 FROM pg_settings WHERE source = 'command line') AS given
    WHERE name NOT LIKE 'recovery_target%' AND name NOT IN (
      'data_directory', 'config_file', 'hba_file', 'ident_file', 'external_pid_file', 'cluster_name', 'listen_addresses',
      'port', 'primary_conninfo', 'primary_slot_name', 'promote_trigger_file')),
  'pg_hba', pg_read_file(current_setting('hba_file')), 'pg_ident', pg_read_file(current_setting('ident_file')))";

const HEAD: &str = "\
# Written by `primacy generate-config`. PostgreSQL doesn't tell passwords: fill them in, and see to it that it has both
# roles of `authentication` with them. Then look all of it over, try it with `primacy validate`, stop PostgreSQL, and go on
# with `primacy adopt`.
";

pub(super) fn run(args: &GenerateArgs) -> Result<(), Failure> {
    let failed = |why: String| Failure(Code::NotDone, why);
    let mut psql = Command::new("psql");
    psql.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", &args.dsn, "-c", QUESTION]);
    let said = psql.output().map_err(|error| failed(format!("could not run psql: {error}")))?;
    if !said.status.success() {
        let why = String::from_utf8_lossy(&said.stderr);
        return Err(failed(format!(
            "could not ask PostgreSQL as a superuser: {}; --dsn says how to connect",
            why.trim()
        )));
    }
    let said = serde_json::from_slice(&said.stdout)
        .map_err(|error| failed(format!("psql said something unknown: {error}")))?;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    // Without a way to anywhere, its name is all that is known.
    let address = own_address().unwrap_or_else(|_| host.trim().to_owned());
    let text = HEAD.to_owned() + &dynamic::yaml(&document(&said, &host, &address, &args.etcd))?;
    let Some(path) = &args.file else { return print(text.trim_end()) };
    // There will be passwords in it.
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| failed(format!("write {}: {error}", path.display())))
}

/// The address that other hosts most likely know this one by. Nothing is sent to find it.
fn own_address() -> std::io::Result<String> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect("192.0.2.1:9")?;
    Ok(socket.local_addr()?.ip().to_string())
}

fn document(said: &Value, host: &str, address: &str, etcd: &str) -> Section {
    let text = |key: &str, otherwise: &str| match said[key].as_str() {
        Some(text) if !text.is_empty() => text.to_owned(),
        Some(_) | None => otherwise.to_owned(),
    };
    let name: String = host.trim().split('.').next().unwrap_or_default().to_owned();
    let (port, listen) = (text("port", "5432"), text("listen", ""));
    let is_local = listen.split(',').all(|one| matches!(one.trim(), "" | "localhost" | "127.0.0.1" | "::1"));
    let listen = if is_local { format!("127.0.0.1,{address}") } else { listen };
    let lines = |key: &str| -> Vec<String> {
        let text = text(key, "");
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(str::to_owned).collect()
    };
    let login = |username: String| json!({"username": username, "password": null});
    let document = json!({
        // Debian calls a server 15/main.
        "scope": text("scope", "main").replace('/', "-"),
        "name": name,
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": format!("{address}:8008")},
        "etcd3": {"hosts": etcd},
        "postgresql": {
            "listen": format!("{listen}:{port}"),
            "connect_address": format!("{address}:{port}"),
            "data_dir": said["data_dir"],
            "config_dir": said["config_file"].as_str().and_then(|file| Some(file.rsplit_once('/')?.0)),
            "bin_dir": said["bin_dir"],
            "authentication": {
                "superuser": login(text("superuser", "postgres")),
                "replication": login(text("replication", "replicator")),
            },
            "parameters": said["parameters"],
            "pg_hba": lines("pg_hba"),
            "pg_ident": lines("pg_ident"),
        },
    });
    document.as_object().cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{HEAD, document, dynamic};
    use crate::config::Source;
    use serde_json::json;

    #[test]
    fn what_is_written_for_a_server_is_a_configuration() {
        let said = json!({
            "data_dir": "/var/lib/postgresql/15/main", "bin_dir": "/usr/lib/postgresql/15/bin", "scope": "15/main",
            "listen": "localhost", "port": "5433", "superuser": "postgres", "replication": null,
            "parameters": {"work_mem": "8MB", "log_line_prefix": "%m [%p] 'x' "},
            "pg_hba": "# a comment\n\nlocal all all peer\nhost all all 10.0.0.0/8 scram-sha-256\n", "pg_ident": "",
        });
        let document = document(&said, "db1.example.org\n", "10.0.0.7", "10.0.0.1:2379");
        let path = std::env::temp_dir().join(format!("primacy-generated-{}.yml", std::process::id()));
        std::fs::write(&path, HEAD.to_owned() + &dynamic::yaml(&document).unwrap()).unwrap();
        let (settings, _) = Source::of(Some(&path)).read(None).unwrap();
        std::fs::remove_file(path).unwrap();
        assert_eq!((settings.scope.as_str(), settings.name.as_str()), ("15-main", "db1"));
        let postgres = settings.postgres;
        assert_eq!((postgres.listen_addresses.as_str(), postgres.port), ("127.0.0.1,10.0.0.7", 5433));
        assert_eq!(postgres.parameters["log_line_prefix"], "%m [%p] 'x' ");
        assert_eq!(postgres.hba, ["local all all peer", "host all all 10.0.0.0/8 scram-sha-256"]);
    }
}
