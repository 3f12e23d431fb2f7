//! Asks systemd for services that would interfere with the agent.

use super::limits::{HOST_TIMEOUT, no_answer, read_files};
use crate::doctor::facts::{Competitor, Conflict, Fact};
use primacy_member::settings::Settings;
use primacy_postgres::parameters_in;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::Command;
use tokio::time::timeout;

const PATTERNS: [&str; 5] =
    ["postgresql*.service", "*patroni*.service", "*stolon*.service", "*pg*auto*.service", "etcd*.service"];

/// The programs of other failover managers.
const MANAGERS: [&str; 3] = ["patroni", "stolon-keeper", "pg_autoctl"];

/// The ports of a distribution's etcd.
const ETCD_PORTS: [u16; 2] = [2379, 2380];

const POSTGRES_PORT: u16 = 5432;

/// The properties of a unit, from `systemctl show`.
#[derive(Debug, Default)]
struct Unit {
    name: String,
    is_running: bool,
    is_enabled: bool,
    /// The program and arguments of `ExecStart`.
    command: Vec<String>,
    environment: Vec<String>,
}

/// The resources that this member needs for itself.
struct Claims {
    /// The data directory and the port; `None` on a witness.
    postgres: Option<(PathBuf, u16)>,
    has_default_etcd_ports: bool,
}

/// Returns `None` if the host does not run systemd.
pub(super) async fn competitors(settings: &Settings) -> Option<Fact<Vec<Competitor>>> {
    if !Path::new("/run/systemd/system").is_dir() {
        return None;
    }
    let mut etcd_ports = settings.store.managed.iter().flat_map(|etcd| [etcd.client.port, etcd.peer.port]);
    let claims = Claims {
        postgres: (!settings.witness).then(|| (settings.postgres.data_dir.clone(), settings.postgres.port)),
        has_default_etcd_ports: etcd_ports.any(|port| ETCD_PORTS.contains(&port)),
    };
    Some(match show_units().await {
        Ok(text) => read_files(move || Ok(find(&parse(&text), &claims, Path::new("/etc/postgresql")))).await,
        Err(reason) => Err(format!("cannot ask systemd: {reason}")),
    })
}

/// Patterns match only loaded units, which include all that run or that a boot would start.
async fn show_units() -> Fact<String> {
    let mut command = Command::from(primacy_os::system_command("systemctl"));
    command
        .args(["show", "--all", "--property=Id,ActiveState,UnitFileState,ExecStart,Environment"])
        .args(PATTERNS);
    // systemctl would report its own exit status through the agent's notification socket.
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(HOST_TIMEOUT, command.output()).await.map_err(|_| no_answer(HOST_TIMEOUT))?;
    let output = output.map_err(|error| format!("could not run systemctl: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn parse(text: &str) -> Vec<Unit> {
    let unit = |block: &str| {
        let mut unit = Unit::default();
        for (key, value) in block.lines().filter_map(|line| line.split_once('=')) {
            match key {
                "Id" => value.clone_into(&mut unit.name),
                "ActiveState" => unit.is_running = ["active", "activating", "reloading"].contains(&value),
                "UnitFileState" => unit.is_enabled = value == "enabled",
                "Environment" => unit.environment = shlex::split(value).unwrap_or_default(),
                "ExecStart" => {
                    let arguments = value.split(" ; ").find_map(|field| field.strip_prefix("argv[]="));
                    unit.command.extend(arguments.unwrap_or_default().split(' ').map(str::to_owned));
                }
                _ => {}
            }
        }
        unit
    };
    text.split("\n\n").map(unit).collect()
}

/// `debian` is the directory in which Debian's `postgresql-common` keeps its clusters.
fn find(units: &[Unit], claims: &Claims, debian: &Path) -> Vec<Competitor> {
    let by_unit = units.iter().filter(|unit| unit.is_enabled || unit.is_running).filter_map(|unit| {
        let is_running = unit.is_running;
        let conflict = conflict(unit, claims)?;
        let unit = unit.name.clone();
        Some(Competitor { unit, conflict, is_running, start_conf: None })
    });
    let subdirectories =
        |path: &Path| path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut clusters: Vec<_> = subdirectories(debian).flat_map(|version| subdirectories(&version)).collect();
    clusters.sort();
    by_unit.chain(clusters.iter().filter_map(|directory| debian_cluster(directory, units, claims))).collect()
}

fn conflict(unit: &Unit, claims: &Claims) -> Option<Conflict> {
    let runs = |program: &str| unit.command.iter().any(|word| Path::new(word).ends_with(program));
    // The agent may run from Patroni's unit, through a link with Patroni's name.
    let program = unit.command.first().and_then(|program| Path::new(program).canonicalize().ok());
    if program.is_some_and(|program| program.ends_with("primacy")) {
        return None;
    }
    if unit.name.starts_with("etcd") {
        return (claims.has_default_etcd_ports && runs("etcd")).then_some(Conflict::Etcd);
    }
    claims.postgres.as_ref()?;
    let stem = unit.name.split(['.', '@']).next().unwrap_or_default();
    if MANAGERS.iter().any(|manager| runs(manager) || stem == *manager) {
        return Some(Conflict::Manager);
    }
    let variable = |prefix: &str| unit.environment.iter().rev().find_map(|pair| pair.strip_prefix(prefix));
    let argument =
        unit.command.iter().skip_while(|word| *word != "-D").nth(1).filter(|it| it.starts_with('/'));
    let data_dir = Path::new(argument.map(String::as_str).or(variable("PGDATA="))?);
    let configured = parameters_in(&data_dir.join("postgresql.conf")).remove("port");
    postgres_conflict(data_dir, configured.as_deref().or(variable("PGPORT=")), claims)
}

fn postgres_conflict(data_dir: &Path, port: Option<&str>, claims: &Claims) -> Option<Conflict> {
    let (own_data_dir, own_port) = claims.postgres.as_ref()?;
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if resolved(data_dir) == resolved(own_data_dir) {
        return Some(Conflict::DataDirectory);
    }
    (port.and_then(|port| port.parse().ok()).unwrap_or(POSTGRES_PORT) == *own_port).then_some(Conflict::Port)
}

/// Debian's `postgresql.service` starts each cluster whose `start.conf` says `auto` or is absent.
fn debian_cluster(directory: &Path, units: &[Unit], claims: &Claims) -> Option<Competitor> {
    let parameters = parameters_in(&directory.join("postgresql.conf"));
    let data_dir = Path::new(parameters.get("data_directory")?);
    let conflict = postgres_conflict(data_dir, parameters.get("port").map(String::as_str), claims)?;
    let version = directory.parent()?.file_name()?.display();
    let name = directory.file_name()?.display();
    let unit = format!("postgresql@{version}-{name}.service");
    let is = |name: &str, test: fn(&Unit) -> bool| units.iter().any(|unit| unit.name == name && test(unit));

    let start_conf = directory.join("start.conf");
    let mode = std::fs::read_to_string(&start_conf).unwrap_or_else(|_| "auto".to_owned());
    let is_automatic = mode.lines().any(|line| line.split('#').next().unwrap_or_default().trim() == "auto")
        && is("postgresql.service", |unit| unit.is_enabled);
    let is_running = is(&unit, |unit| unit.is_running);
    (is_automatic || is_running || is(&unit, |unit| unit.is_enabled)).then(|| Competitor {
        unit,
        conflict,
        is_running,
        start_conf: is_automatic.then_some(start_conf),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(name: &str, states: &str, command: &str, environment: &str) -> String {
        let (active, file) = states.split_once(' ').expect("two states");
        format!(
            "ExecStart={{ path=/x ; argv[]={command} ; ignore_errors=no ; pid=0 }}\nEnvironment={environment}\n\
             Id={name}\nActiveState={active}\nUnitFileState={file}\n\n"
        )
    }

    fn found(text: &str, debian: &Path) -> Vec<(String, Conflict)> {
        let claims = Claims { postgres: Some(("/srv/my data".into(), 5432)), has_default_etcd_ports: true };
        find(&parse(text), &claims, debian).into_iter().map(|it| (it.unit, it.conflict)).collect()
    }

    #[test]
    fn units_compete_by_program_data_directory_or_port() {
        let postgres = "/usr/pgsql-16/bin/postgres -D ${PGDATA}";
        for (name, states, command, environment, expected) in [
            ("patroni.service", "inactive enabled", "/opt/start.sh", "", Some(Conflict::Manager)),
            ("patroni.service", "inactive disabled", "/usr/bin/patroni x.yml", "", None),
            ("patroni-exporter.service", "active enabled", "/usr/bin/exporter", "", None),
            (
                "pgautofailover.service",
                "active disabled",
                "/usr/bin/pg_autoctl run",
                "",
                Some(Conflict::Manager),
            ),
            ("stolon-proxy.service", "active enabled", "/usr/bin/stolon-proxy", "", None),
            ("etcd.service", "failed enabled", "/usr/bin/etcd $DAEMON_ARGS", "", Some(Conflict::Etcd)),
            ("postgresql.service", "active enabled", "/bin/true", "", None),
            ("postgresql-16.service", "active enabled", postgres, "PGDATA=/other", Some(Conflict::Port)),
            ("postgresql-16.service", "active enabled", postgres, "PGDATA=/other PGPORT=5433", None),
            (
                "postgresql-16.service",
                "failed enabled",
                postgres,
                "\"PGDATA=/srv/my data/\"",
                Some(Conflict::DataDirectory),
            ),
        ] {
            let expected: Vec<_> = expected.map(|conflict| (name.to_owned(), conflict)).into_iter().collect();
            assert_eq!(found(&shown(name, states, command, environment), Path::new("/nowhere")), expected);
        }
    }

    #[test]
    fn debian_cluster_competes_only_if_it_starts_automatically() {
        let root = tempfile::tempdir().expect("a directory");
        for (name, port, mode) in
            [("main", 5432, "# auto\nauto # x"), ("off", 5432, "manual"), ("far", 5433, "auto")]
        {
            let directory = root.path().join("15").join(name);
            std::fs::create_dir_all(&directory).expect("a directory");
            let parameters = format!("data_directory = '/var/lib/{name}'\nport = {port}\n");
            std::fs::write(directory.join("postgresql.conf"), parameters).expect("a file");
            std::fs::write(directory.join("start.conf"), mode).expect("a file");
        }
        let with = |states| found(&shown("postgresql.service", states, "/bin/true", ""), root.path());
        assert_eq!(with("active enabled"), [("postgresql@15-main.service".to_owned(), Conflict::Port)]);
        assert_eq!(with("active disabled"), []);
    }
}
