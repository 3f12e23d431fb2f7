//! Checks that a new member's ports are free, and finds the process that holds one.

use super::member::Member;
use anyhow::bail;
use primacy_os::{network, proc};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::time::{Duration, Instant};

/// How long a port may stay in use. `systemctl stop postgresql` returns before Debian's clusters have stopped.
const PATIENCE: Duration = Duration::from_secs(3);

/// Checks the ports on `ip`, the member's address. The error lists every port in use with its remedy.
pub(super) async fn check(member: &Member, ip: IpAddr) -> anyhow::Result<()> {
    let ports = member.ports;
    let mut wanted = Vec::new();
    wanted.extend(member.postgres.as_ref().map(|_| (ports.postgres, "--port")));
    wanted.push((ports.rest, "--rest-port"));
    wanted.extend(
        member.etcd.iter().flat_map(|_| [(ports.etcd, "--etcd-port"), (ports.etcd_peer, "--etcd-peer-port")]),
    );
    for (index, (port, option)) in wanted.iter().enumerate() {
        if let Some((_, other)) = wanted[..index].iter().find(|(earlier, _)| earlier == port) {
            bail!("{other} and {option} are both {port}; each needs its own port");
        }
    }
    // Distribution packages listen on localhost only. Clients and the next boot would confuse such a server with ours.
    let ips = if ip.is_loopback() { vec![ip] } else { vec![ip, Ipv4Addr::LOCALHOST.into()] };
    let failure = |port: u16| {
        let errors = ips.iter().filter_map(|ip| TcpListener::bind((*ip, port)).err());
        errors.into_iter().find(|error| error.kind() != ErrorKind::AddrNotAvailable)
    };
    let deadline = Instant::now() + PATIENCE;
    while wanted.iter().any(|(port, _)| failure(*port).is_some()) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    primacy_member::settings::refuse(
        wanted.iter().filter_map(|(port, option)| Some(explain(*port, option, &failure(*port)?))),
    )
}

/// Describes the failure to listen on `port`, which the command's `option` selects.
pub(super) fn explain(port: u16, option: &str, error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::AddrInUse => in_use(port, option, holder(port).as_ref()),
        _ => format!("could not listen on port {port}: {error}; choose another port with {option}"),
    }
}

/// A process that listens on a port.
struct Holder {
    pid: u32,
    program: String,
    /// Its systemd service.
    unit: Option<String>,
}

fn in_use(port: u16, option: &str, holder: Option<&Holder>) -> String {
    let Some(Holder { pid, program, unit }) = holder else {
        return format!(
            "port {port} is in use; `sudo ss -ltnp` shows by which process. Stop it, or choose another port with {option}"
        );
    };
    let command = match unit.as_deref() {
        // Debian's clusters are started by postgresql.service, and cannot be disabled one by one.
        Some(unit) if unit.starts_with("postgresql@") => Some(format!(
            "sudo systemctl disable --now postgresql    # all of Debian's clusters\n  sudo systemctl stop {unit}"
        )),
        Some(unit) if ["postgresql", "etcd"].iter().any(|name| unit.starts_with(name)) => {
            Some(format!("sudo systemctl disable --now {unit}"))
        }
        // Any other service may merely be the one from which the process was started.
        Some(_) | None => None,
    };
    let of_unit = unit.as_ref().map(|unit| format!(" of {unit}")).unwrap_or_default();
    let found = format!("port {port} is in use by {program} (process {pid}){of_unit}");
    match command {
        Some(command) => format!(
            "{found}. Choose another port with {option} or, if you do not need that service, disable it; its data is \
             kept:\n  {command}"
        ),
        None => format!("{found}. Stop it, or choose another port with {option}"),
    }
}

/// Only root can see the sockets of other users' processes.
fn holder(port: u16) -> Option<Holder> {
    // With socket activation, systemd holds the socket too.
    let pid = network::listeners(port).into_iter().find(|pid| *pid != 1)?;
    let program = proc::stat(pid).map(|stat| stat.comm).unwrap_or_default();
    Some(Holder { pid, program, unit: proc::cgroups(pid).iter().find_map(|group| unit(&group.pathname)) })
}

/// The system service in the path of a cgroup.
fn unit(cgroup: &str) -> Option<String> {
    let (_, path) = cgroup.rsplit_once("/system.slice/")?;
    path.split('/').find(|name| name.ends_with(".service")).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_process_that_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        assert_eq!(holder(port).map(|holder| holder.pid), Some(std::process::id()));
    }

    #[test]
    fn advises_to_disable_only_database_services() {
        let advice = |cgroup| {
            in_use(5432, "--port", Some(&Holder { pid: 7, program: "p".into(), unit: unit(cgroup) }))
        };
        let debian = advice("/system.slice/system-postgresql.slice/postgresql@17-main.service");
        assert!(
            debian.contains("disable --now postgresql ")
                && debian.ends_with("stop postgresql@17-main.service")
        );
        assert!(advice("/system.slice/etcd.service").ends_with("disable --now etcd.service"));
        for other in ["/system.slice/ssh.service", "/user.slice/user-1.slice/user@1.service/a.scope"] {
            assert!(!advice(other).contains("systemctl"), "{other}");
        }
    }
}
