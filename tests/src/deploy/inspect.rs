//! Checks each package format with its own tools. Each format gets a host of its own.

use std::process::Command;

use anyhow::{Result, ensure};

use super::hosts::{Host, Hosts};
use crate::system::command::capture;

pub(super) fn lintian(hosts: &Hosts) -> Result<String> {
    let mut lintian = Command::new("sh");
    lintian.args(["-c", r#"lintian --allow-root --fail-on error,warning "$0"/shared/primacy_*.deb"#]);
    lintian.arg(&hosts.directory);
    capture(lintian).map(|_| "no error and no warning".to_owned())
}

pub(super) fn deb(hosts: &Hosts) -> Result<String> {
    let host = &hosts.all[0];
    host.sh("apt-get install ./primacy_*.deb")?;
    check_idle(host)?;
    check_files(host, "/usr")?;
    let refusal = host.sh("! systemctl start primacy 2>&1")?;
    ensure!(refusal.contains("Assertion failed"), "starting the unit without a configuration: {refusal}");
    // The image stands for a host on which apt has installed the recommended packages.
    let plan = host.sh("apt-get satisfy --simulate \"$(dpkg-query -Wf '${Recommends}' primacy)\"")?;
    ensure!(plan.contains(" 0 newly installed"), "the image lacks a recommended package: {plan}");
    Ok("systemd-analyze accepts the units".to_owned())
}

pub(super) fn example(hosts: &Hosts) -> Result<String> {
    hosts.all[0].sh("install -g postgres -m 640 /etc/primacy/primacy.yml.example /etc/primacy/primacy.yml
        sudo -u postgres primacy validate --ignore-listen-port /etc/primacy/primacy.yml 2>&1 | grep \"example's password\"
        sed -i 's/change me/chosen/' /etc/primacy/primacy.yml
        sudo -u postgres primacy validate --ignore-listen-port /etc/primacy/primacy.yml")
}

/// The host's root serves as rpm's, so the scriptlets meet a running systemd. Debian's packages are unknown to rpm, so
/// it cannot check the dependencies.
pub(super) fn rpm(hosts: &Hosts) -> Result<String> {
    let host = &hosts.all[1];
    host.sh(
        "systemctl stop postgresql 'postgresql@*'; userdel --force postgres; groupdel --force postgres || :",
    )?;
    host.sh("rpm --install --nodeps primacy-*.rpm; rpm --verify --nodeps primacy")?;
    check_idle(host)?;
    check_files(host, "/usr")?;
    host.sh(
        "test \"$(stat -c %U /var/lib/primacy)\" = postgres; touch /var/lib/primacy/data /etc/primacy/a.yml",
    )?;
    let version = host.sh("rpm --upgrade --nodeps upgrade/primacy-*.rpm; rpm --query primacy")?;
    ensure!(
        version.lines().count() == 1 && version.contains("-2."),
        "installed after the upgrade: {version}"
    );
    host.sh("systemctl enable primacy@a primacy-proxy primacy-proxy@a; rpm --erase primacy")?;
    host.sh("test ! -e /usr/bin/primacy -a -e /var/lib/primacy/data -a -e /etc/primacy/a.yml")?;
    check_idle(host)?;
    Ok(version)
}

pub(super) fn tarball(hosts: &Hosts) -> Result<String> {
    let host = &hosts.all[2];
    host.sh("tar -xf primacy-*.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir --keep-directory-symlink")?;
    host.sh(
        "systemctl daemon-reload; systemctl disable --now postgresql etcd; systemctl stop 'postgresql@*'",
    )?;
    check_files(host, "/usr/local")?;
    host.sh_as_user("sudo primacy init")?;
    let role = super::cluster::MAIN.status(host)?["role"].take();
    ensure!(role == "primary", "the member's role is {role}");
    Ok("`primacy init` starts a primary".to_owned())
}

/// Runs the proxy's unit, with its sandbox, beside the member that [`tarball`] has started.
pub(super) fn proxy(hosts: &Hosts) -> Result<String> {
    let host = &hosts.all[2];
    host.sh("ca=$(find /var/lib/primacy -name ca.crt)
        printf '%s\\n' 'scope: main' \"ctl: {cacert: $ca}\" > /etc/primacy/proxy.yml
        echo 'proxy: {members: \"https://10.0.0.3:8008\", read_write: \"localhost:5000\"}' >> /etc/primacy/proxy.yml
        systemctl start primacy-proxy
        pg_isready --host localhost --port 5000 --timeout 60
        pid=$(systemctl show --property=MainPID --value primacy-proxy)
        for path in /etc/primacy/primacy.yml ${ca%crt}key ${ca%tls/*}data ${ca%tls/*}data.run; do
            nsenter --target $pid --mount --setuid $(stat -c %u /proc/$pid) --setgid $(stat -c %g /proc/$pid) \\
                test -e $path -a ! -r $path -a ! -x $path
        done
        systemctl reload primacy-proxy
        pg_isready --host localhost --port 5000 --timeout 60
        test \"$(systemctl show --property=NRestarts --value primacy-proxy)\" = 0
        systemctl stop primacy-proxy
        ! systemctl is-failed primacy-proxy")?;
    host.sh("systemd-analyze security --threshold=20 primacy-proxy.service | tail -n 1")
}

/// Checks that no unit of Primacy is active or enabled.
pub(super) fn check_idle(host: &Host) -> Result<()> {
    let found = host.sh("systemctl list-units --state=active,activating --no-legend 'primacy*.service'
        find /etc/systemd/system -name 'primacy*'")?;
    ensure!(found.is_empty(), "active or enabled on {}: {found}", host.name);
    Ok(())
}

fn check_files(host: &Host, prefix: &str) -> Result<()> {
    host.sh(&format!(
        "cd {prefix}
        zgrep --quiet switchover share/man/man1/primacy.1.gz
        source share/bash-completion/completions/primacy
        complete -p primacy
        ls share/primacy/docs/operations/runbook.md share/doc/primacy/html/index.html
        ls share/zsh/*/_primacy share/fish/*/primacy.fish
        ls lib/primacy/libprimacy_commit.so
        ls share/primacy/monitoring/alerts.yml share/primacy/monitoring/grafana-dashboard.json"
    ))?;
    let complaints = host.sh("systemd-analyze verify --man=no primacy{,-etcd,-proxy}{,@a}.service 2>&1")?;
    ensure!(complaints.is_empty(), "systemd-analyze verify: {complaints}");
    Ok(())
}
