//! Follows the manual's quick start, with the commands on the page itself.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::cluster::MAIN;
use super::hosts::{Host, Hosts, TIMEOUT, in_parallel};
use super::workload::{self, PASSWORD};
use crate::lab::shell::wait_until;
use crate::system::{paths, postgres};

const PAGE: &str = "docs/getting-started/quick-start.md";

/// The page's commands, from the first to `primacy list`.
#[derive(Debug, PartialEq, Eq)]
struct Commands<'a> {
    /// The commands for each host, up to the last that runs apt.
    install: Vec<&'a str>,
    /// The remaining commands for each host.
    prepare: Vec<&'a str>,
    init: &'a str,
    list: &'a str,
}

fn parse(page: &str) -> Result<Commands<'_>> {
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let lines: Vec<&str> = blocks.flat_map(str::lines).collect();
    let find = |text: &str| {
        lines.iter().position(|line| line.contains(text)).with_context(|| format!("{PAGE} has no `{text}`"))
    };
    let (init, list) = (find("primacy init")?, find("primacy list")?);
    let apt = lines[..init].iter().rposition(|line| line.contains("apt")).context("no command runs apt")?;
    let between = lines.get(init + 1..list).context("`primacy list` comes before `primacy init`")?;
    let only_joins = between.iter().all(|line| line.contains("primacy join"));
    ensure!(only_joins, "this check cannot tell on which hosts to run {between:?}");
    let (install, prepare) = (lines[..=apt].to_vec(), lines[apt + 1..init].to_vec());
    Ok(Commands { install, prepare, init: lines[init], list: lines[list] })
}

/// The line that `init` or `token` prints for the other hosts, with the token as its input.
pub(super) fn join_line(output: &str) -> Result<String> {
    let line = output.lines().map(str::trim).find(|line| line.starts_with("sudo primacy join "));
    let token = output.split_whitespace().find(|word| word.starts_with("primacy1."));
    let (line, token) = line.zip(token).with_context(|| format!("no join command in: {output}"))?;
    Ok(format!("echo {token} | {line}"))
}

pub(super) fn run(hosts: &Hosts) -> Result<String> {
    let page =
        std::fs::read_to_string(paths::repository().join(PAGE)).with_context(|| format!("read {PAGE}"))?;
    let commands = parse(&page)?;
    hosts.each(|host| host.sh_as_user(&commands.install.join("\n")))?;
    let installed = Instant::now();
    hosts.each(|host| host.sh_as_user(&commands.prepare.join("\n")))?;
    let [first, others @ ..] = &hosts.all;
    let output = first.sh_as_user(commands.init)?;
    let join = join_line(&output)?;
    in_parallel(others, |host| host.sh_as_user(&join))?;
    MAIN.wait_streaming(hosts)?;
    let seconds = installed.elapsed().as_secs_f64();
    let list = first.sh_as_user(commands.list)?;
    ensure!(hosts.all.iter().all(|host| list.contains(&host.name)), "a member is missing:\n{list}");
    Ok(format!("{seconds:.1} s after the installation"))
}

/// Sets up the proxy through both of its units, and connects with the printed strings.
pub(super) fn proxy(hosts: &Hosts) -> Result<String> {
    workload::prepare(hosts)?;
    let [first, _, host] = &hosts.all;
    let command = first.sh_as_user("sudo primacy dsn --for proxy")?;
    for (unit, options) in
        [("primacy-proxy", ""), ("primacy-proxy@b", "-c /etc/primacy/proxy-b.yml --port 6000")]
    {
        let output = host.sh_as_user(&format!("umask 077; {command} {options}"))?;
        let string = output.lines().find(|line| line.contains("host=")).with_context(|| output.clone())?;
        let psql =
            format!("psql -XAtw '{string} user=app password={PASSWORD}' -c 'SELECT pg_is_in_recovery()'");
        ensure!(host.sh_as_user(&psql)? == "f", "{unit} leads to a standby");
        let state = format!("/var/lib/{}/agents.json", unit.replace('@', "-"));
        wait_until("the proxy saves the members", TIMEOUT, || {
            Ok(host.sh(&format!("cat {state}"))?.contains(&first.address))
        })?;
        host.sh(&format!("systemctl is-enabled {unit}; systemctl disable --now {unit}"))?;
    }
    Ok("with verify-full, also through the template unit".to_owned())
}

/// Sets up a pooler in the unit's sandbox, replaces its lost key, upgrades it, and restarts it during a transaction.
pub(super) fn pooler(hosts: &Hosts) -> Result<String> {
    const UNIT: &str = "primacy-proxy@pool";
    let [first, _, host] = &hosts.all;
    hosts.each(|host| host.sh_as_user("sudo systemctl disable --now pgbouncer"))?;
    let printed = first.sh_as_user("sudo primacy token --pooler")?;
    let command = printed.lines().find(|line| line.contains("setup-proxy")).context("no command")?;
    let token = printed.split_whitespace().next_back().context("no token")?;
    let command = format!("umask 077; echo {token} | {command} -c /etc/primacy/proxy-pool.yml --port 6010");
    let refusal = host.sh_as_user(&format!("! {{ {command}; }} 2>&1"))?;
    ensure!(refusal.contains("apt.postgresql.org"), "Debian's PgBouncer is too old: {refusal}");
    let output = host.sh_as_user(&format!("{command} --pgbouncer {}", copy_pgbouncer(host)?.display()))?;
    let string = output.lines().find(|line| line.contains("host=")).with_context(|| output.clone())?;
    let psql = format!("psql -XAtw '{string} user=app password={PASSWORD}'");
    host.sh("ls /run/primacy-proxy-pool/*/roles.txt; rm /etc/primacy/proxy-pool-pooler.key")?;
    host.sh_as_user(&format!("{command} --update-ca"))?;
    host.sh(&format!(
        "{psql} -c '\\! sleep 8' -c 'SELECT 1' & sleep 1
         cp /usr/bin/primacy /usr/bin/primacy.new; mv /usr/bin/primacy.new /usr/bin/primacy; systemctl reload {UNIT}
         while kill -0 $! 2> /dev/null; do {psql} -c 'SELECT 1'; done; wait $!
         journalctl -u {UNIT} | grep 'the new process has taken over'"
    ))?;
    host.sh(&format!("{psql} -c 'SELECT pg_sleep(3)' & sleep 1; systemctl restart {UNIT}; wait $!"))?;
    wait_until("the pooler serves again", TIMEOUT, || {
        Ok(host.sh_as_user(&format!("{psql} -c 'SELECT pg_is_in_recovery()'"))? == "f")
    })?;
    wait_until("doctor shows the proxy and its pool", TIMEOUT, || {
        let report = first.sh("primacy doctor --verbose || :")?;
        Ok(report.contains(":6010: the proxy reaches the primary") && report.contains(":6013: app in "))
    })?;
    host.sh(&format!("systemctl disable --now {UNIT}; rm -r /etc/systemd/system/{UNIT}.service.d"))?;
    Ok("an upgrade has refused no client, and a restart has let the open transaction finish".to_owned())
}

/// Gives the host a recent PgBouncer, at the same path as on this machine. The hosts reach no package repository that has one.
fn copy_pgbouncer(host: &Host) -> Result<PathBuf> {
    let program = postgres::newest_pgbouncer()?;
    let prefix = program.ancestors().nth(2).context("no directory")?;
    let mut pack = Command::new("tar").arg("-cP").arg(prefix).stdout(Stdio::piped()).spawn()?;
    let unpacked =
        host.enter()?.args(["tar", "-xP"]).stdin(pack.stdout.take().context("no output")?).status()?;
    ensure!(pack.wait()?.success() && unpacked.success(), "could not copy {}", prefix.display());
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_commands_that_the_check_can_follow() {
        let page = std::fs::read_to_string(paths::repository().join(PAGE)).unwrap();
        let commands = parse(&page).unwrap();
        assert!(commands.install.iter().any(|line| line.contains(".deb")), "{commands:?}");
        let extra = page.replacen(commands.list, &format!("reboot\n{}", commands.list), 1);
        assert!(parse(&extra).unwrap_err().to_string().contains("reboot"));
    }
}
