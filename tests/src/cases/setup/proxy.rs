//! `primacy setup-proxy` and `primacy dsn --for`, with the client host as the application's host.

use anyhow::{Context, Result, ensure};

use super::member::{Member, assert_refused, json, members};
use crate::cases::harness::{Cluster, Job, Output, Shell, TIMEOUT, wait_until};

/// The directory's name needs quoting in YAML, in libpq and in a URI.
const CONFIG: &str = "it's a&b/proxy.yml";

struct ApplicationHost {
    shell: Shell,
    program: String,
}

impl ApplicationHost {
    /// Starts a cluster of one member with the role `app`. Also returns the output of `init`.
    fn with_cluster(cluster: &Cluster, first: &mut Member) -> Result<(ApplicationHost, String)> {
        let printed = first.set_up(&[], &["init"])?.checked()?;
        first.start("/primary")?;
        first.wait_sql("SELECT 1", "1")?;
        first.sql("CREATE ROLE app LOGIN PASSWORD 'app'")?;
        Ok((ApplicationHost { shell: cluster.client(), program: first.node.program() }, printed))
    }

    /// Runs the last `setup-proxy` command in `printed`.
    fn set_up(&self, printed: &str, config: &str, options: &[&str]) -> Result<Output> {
        let line = printed.lines().rfind(|line| line.contains("sudo primacy setup-proxy"));
        let words: Vec<_> =
            line.with_context(|| format!("no command in: {printed}"))?.split_whitespace().collect();
        self.shell.try_run(&[&[self.program.as_str()], &words[2..], &["-c", config], options].concat())
    }

    fn start_proxy(&self) -> Result<Job> {
        self.shell.spawn(&["sh", "-c", r#"STATE_DIRECTORY=$PWD exec "$0" proxy "$1""#, &self.program, CONFIG])
    }

    fn wait_reaches(&self, string: &str, member: &Member) -> Result<()> {
        let psql =
            ["env", "PGUSER=app", "PGPASSWORD=app", "PGDATABASE=postgres", "psql", "-XAtw", "-d", string];
        wait_until(&format!("{string} leads to {:?}", member.node), TIMEOUT, || {
            let query = ["-c", "SELECT host(inet_server_addr())"];
            Ok(self.shell.run(&[&psql[..], &query].concat())? == member.address())
        })
    }
}

pub(crate) fn strings_and_refusals(cluster: &Cluster) -> Result<()> {
    let [mut a, other] = members(cluster);
    let (host, printed) = ApplicationHost::with_cluster(cluster, &mut a)?;
    ensure!(printed.contains("primacy dsn --for libpq -c "), "{printed}");
    let foreign = other.set_up(&[], &["init"])?.checked()?;
    for (command, expected) in [
        (foreign.replace(&other.address(), &a.address()), "does not have this fingerprint"),
        (printed.replace("sha256:", "sha256:0"), "64 hexadecimal digits"),
        (foreign, "could not connect"),
    ] {
        assert_refused(host.set_up(&command, "refused/proxy.yml", &[])?, expected);
    }

    let strings = json(host.set_up(&printed, CONFIG, &["-o", "json"])?)?;
    host.shell.run(&[&host.program, "validate", "--strict", CONFIG])?;
    assert_refused(
        host.set_up(&printed, &CONFIG.replace(".yml", "-b.yml"), &[])?,
        "port 5000 is proxy.read_write",
    );
    let _proxy = host.start_proxy()?;
    std::fs::copy(a.path("tls/ca.crt"), host.shell.home().join("ca.crt"))?;
    for form in ["libpq", "uri"] {
        let direct = a.cli(&["dsn", "--for", form])?.checked()?;
        for string in [strings[form].as_str().context(form)?, &direct] {
            ensure!(string.contains("verify-full"), "{string}");
            host.wait_reaches(string, &a)?;
        }
    }

    let files = host.shell.sh("cat it*/*")?;
    ensure!(!files.contains("PRIVATE") && !files.contains("password"), "{files}");
    assert_refused(host.set_up(&printed, CONFIG, &["--port", "6000"])?, "exists");
    assert_refused(host.set_up(&printed, "refused/proxy.yml", &["--port", "4999"])?, "port 5000 is in use");
    ensure!(host.shell.sh("test ! -e refused && cat it*/*")? == files);
    Ok(())
}

/// The proxy's file names only the first member, which is down when the proxy restarts.
pub(crate) fn follows_members_and_ca(cluster: &Cluster) -> Result<()> {
    let [mut a, mut b, mut c] = members(cluster);
    let (host, printed) = ApplicationHost::with_cluster(cluster, &mut a)?;
    let strings = json(host.set_up(&printed, CONFIG, &["-o", "json"])?)?;
    let (string, proxy) = (strings["libpq"].as_str().context("no string")?, host.start_proxy()?);
    b.join(&a, &a.token(&[])?, &[])?.checked()?;
    b.start("/replica")?;
    c.join(&a, &a.token(&[])?, &["--witness"])?.checked()?;
    c.start("/liveness")?;
    a.wait_voters(3)?;

    for (options, certificates) in [(&[][..], "2"), (&["--clients-ready"], "1")] {
        let rotation = a.cli(&[&["rotate", "ca", "--force"], options].concat())?;
        host.wait_reaches(string, &a)?;
        host.set_up(&rotation.text, CONFIG, &[])?.checked()?;
        ensure!(host.shell.sh("grep -c BEGIN it*/proxy-ca.crt")? == certificates, "{}", rotation.text);
    }
    a.stop()?;
    host.wait_reaches(string, &b)?;
    drop(proxy);
    wait_until("the proxy has ended", TIMEOUT, || {
        Ok(host.shell.try_run(&[&host.program, "validate", CONFIG])?.success)
    })?;
    let _proxy = host.start_proxy()?;
    host.wait_reaches(string, &b)?;

    let direct = b.cli(&["dsn", "--for", "libpq"])?.checked()?;
    ensure!(direct.starts_with(&format!("host={},{} ", a.address(), b.address())), "{direct}");
    let command = b.cli(&["dsn", "--for", "proxy"])?.checked()?;
    let output = host.set_up(&command, "second.yml", &["--port", "6000"])?.checked()?;
    ensure!(
        output.contains("warning") && host.shell.sh("cat second.yml")?.contains(&a.address()),
        "{output}"
    );
    Ok(())
}
