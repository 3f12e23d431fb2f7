//! Adds the pooler to a release, and operates the cluster while a client commits through it.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::hosts::{CONTROL, TIMEOUT};
use super::release::{CHART, Release};
use crate::lab::shell::{retry, wait_until};
use crate::system::postgres;

const POOLERS: &str = "-l app.kubernetes.io/instance=shop-pooler";

/// The time between a commit and the next statement.
const INTERVAL: Duration = Duration::from_millis(20);

/// The commits that show that the client makes progress.
const PROGRESS: usize = 50;

/// Connects to the pooler's Service with the keys of the connection Secret, and verifies the certificate and its name.
struct Login {
    uri: String,
}

impl Login {
    fn new(release: &Release) -> Result<Login> {
        let entry = |key: &str| {
            format!(
                "kubectl get secret shop-connection -o 'go-template={{{{index .data \"{key}\"}}}}' | base64 -d"
            )
        };
        let authority = release.0.home(CONTROL).join("pooler-ca.crt");
        let authority = authority.display();
        release.sh(&format!("{} > '{authority}'", entry("pooler-ca.crt")))?;
        let given = release.sh(&entry("pooler-uri"))?;
        // The lab has no DNS.
        let address = release.address("shop-pooler")?;
        Ok(Login { uri: format!("{given}&hostaddr={address}&sslmode=verify-full&sslrootcert={authority}") })
    }

    /// The same login with further `options`, which override the earlier ones.
    fn with(&self, options: &str) -> Login {
        Login { uri: format!("{}&{options}", self.uri) }
    }

    fn sql(&self, release: &Release, statement: &str) -> Result<String> {
        let psql = postgres::packaged_bin_dir()?.join("psql");
        release.sh(&format!("'{}' -XAtqc \"{statement}\" '{}'", psql.display(), self.uri))
    }
}

#[derive(Default)]
struct Shared {
    commits: AtomicUsize,
    is_stopped: AtomicBool,
}

/// One session that inserts rows until it is stopped. It ends at its first error, and never reconnects.
struct Client {
    shared: Arc<Shared>,
    /// Returns the longest time that a commit has taken.
    thread: JoinHandle<Result<Duration>>,
}

impl Client {
    fn start(release: &Release, login: &Login) -> Result<Client> {
        let mut psql = release.0.command(CONTROL);
        psql.arg(postgres::packaged_bin_dir()?.join("psql"));
        psql.args(["-XAtq", "--set=ON_ERROR_STOP=1", &login.uri]);
        let psql = psql.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let shared = Arc::new(Shared::default());
        let for_thread = Arc::clone(&shared);
        let thread = std::thread::spawn(move || keep_committing(psql, &for_thread));
        Ok(Client { shared, thread })
    }

    /// Returns after further commits, or when the client has failed.
    fn wait_for_commits(&self) -> Result<()> {
        let wanted = self.shared.commits.load(Relaxed) + PROGRESS;
        wait_until("commits through the pooler", TIMEOUT, || {
            Ok(self.thread.is_finished() || self.shared.commits.load(Relaxed) >= wanted)
        })
    }
}

fn keep_committing(mut psql: Child, shared: &Shared) -> Result<Duration> {
    let mut input = psql.stdin.take().context("psql has no input")?;
    let mut rows = BufReader::new(psql.stdout.take().context("psql has no output")?).lines();
    let mut longest = Duration::ZERO;
    while !shared.is_stopped.load(Relaxed) {
        let sent = Instant::now();
        if writeln!(input, "INSERT INTO orders VALUES (1) RETURNING id;").is_err() || rows.next().is_none() {
            break;
        }
        longest = longest.max(sent.elapsed());
        shared.commits.fetch_add(1, Relaxed);
        sleep(INTERVAL);
    }
    drop(input);
    let output = psql.wait_with_output()?;
    ensure!(output.status.success(), "the client has failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(longest)
}

/// Runs `operation` while a [`Client`] commits. Fails unless the primary changes, and each commit succeeds and is kept.
fn without_error(release: &Release, login: &Login, operation: impl Fn() -> Result<()>) -> Result<String> {
    login.sql(release, "TRUNCATE orders")?;
    let timeline = || login.sql(release, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)");
    let former = timeline()?;
    let client = Client::start(release, login)?;
    let result =
        client.wait_for_commits().and_then(|()| operation()).and_then(|()| client.wait_for_commits());
    client.shared.is_stopped.store(true, Relaxed);
    result?;
    let longest = client.thread.join().ok().context("the client panicked")??;
    ensure!(timeline()? != former, "the primary has not changed");
    let commits = client.shared.commits.load(Relaxed);
    let stored = login.sql(release, "SELECT count(*) FROM orders")?;
    ensure!(stored == commits.to_string(), "{stored} rows are stored after {commits} commits");
    Ok(format!("{commits} commits, the longest {:.2} s", longest.as_secs_f64()))
}

fn upgrade(release: &Release, values: &str) -> Result<String> {
    release.sh(&format!("helm upgrade shop {CHART} --reuse-values --set {values}"))
}

fn switch_over(release: &Release) -> Result<()> {
    release.exec("shop-0", "primacy switchover --force")?;
    release.wait_healthy(3)
}

fn wait_for_poolers(release: &Release) -> Result<()> {
    release.sh("kubectl rollout status --timeout=120s deployment/shop-pooler").map(drop)
}

/// Makes the kubelets update the mounted Secrets now, and not at their next periodic check.
fn refresh_mounts(release: &Release) -> Result<()> {
    release.sh("kubectl annotate --overwrite pods --all lab/refreshed=$(date +%s%N)").map(drop)
}

/// Fails if the members' Services or their disruption budget select a pooler, or if the poolers share a node.
fn check_placement(release: &Release) -> Result<()> {
    let selected = release.sh(
        "kubectl get endpointslices -l 'kubernetes.io/service-name in (shop, shop-replicas, shop-pods)' \
             -o 'jsonpath={..targetRef.name}'",
    )?;
    ensure!(selected.contains("shop-0") && !selected.contains("pooler"), "the Services lead to {selected}");
    let budget = release.get("poddisruptionbudget shop")?;
    ensure!(budget["status"]["expectedPods"] == 3, "{}", budget["status"]);
    let pods = release.get(&format!("pods {POOLERS}"))?;
    let node = |index: usize| &pods["items"][index]["spec"]["nodeName"];
    ensure!(node(1).is_string() && node(0) != node(1), "the poolers run on {} and {}", node(0), node(1));
    Ok(())
}

/// A new role can log in. A wrong password, a client without TLS and the superuser cannot.
fn check_logins(release: &Release, login: &Login) -> Result<()> {
    release.exec(&release.primary()?, "psql -c \"CREATE USER later PASSWORD 'first'\"")?;
    let later = login.with("user=later&password=first");
    let name = retry("the new role logs in", TIMEOUT, || later.sql(release, "SELECT current_user"))?;
    ensure!(name == "later", "the session belongs to {name}");
    let refuses = |options: &str, text: &str| match login.with(options).sql(release, "SELECT 1") {
        Err(error) if error.to_string().contains(text) => Ok(()),
        result => bail!("the result of a login with {options} is {result:?}"),
    };
    let password =
        release.sh("kubectl get secret shop-passwords -o 'jsonpath={.data.superuser}' | base64 -d")?;
    refuses("user=later&password=wrong", "authentication failed")?;
    refuses(&format!("user=postgres&password={password}"), "authentication failed")?;
    refuses("sslmode=disable", "SSL required")
}

/// A login at each pooler's own address.
fn direct_logins(release: &Release, login: &Login) -> Result<Vec<Login>> {
    let addresses = release.sh(&format!("kubectl get pods {POOLERS} -o 'jsonpath={{..status.podIP}}'"))?;
    ensure!(addresses.split(' ').count() == 2, "the poolers have the addresses {addresses}");
    Ok(addresses.split(' ').map(|address| login.with(&format!("hostaddr={address}&port=6432"))).collect())
}

/// Replaces the certificate in its Secret, as cert-manager does, and waits until the poolers show the new one.
fn renew_certificate(release: &Release, login: &Login) -> Result<()> {
    let directory = release.0.home(CONTROL);
    let directory = directory.display();
    release.sh(&format!(
        "cd '{directory}'
         openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=shop-pooler.{}.svc -keyout renewed.key -out renewed.crt
         kubectl create secret tls shop-pooler-tls --cert=renewed.crt --key=renewed.key --dry-run=client -o json |
             kubectl patch secret shop-pooler-tls --type=merge --patch-file=/dev/stdin",
        release.1
    ))?;
    for direct in direct_logins(release, &login.with(&format!("sslrootcert={directory}/renewed.crt")))? {
        retry("the pooler shows the new certificate", TIMEOUT, || {
            refresh_mounts(release)?;
            direct.sql(release, "SELECT 1")
        })?;
    }
    Ok(())
}

/// Replaces the poolers' key in the three steps of the manual.
fn rotate_key(release: &Release) -> Result<()> {
    let old = release.sh("kubectl get secret shop-passwords -o 'jsonpath={.data.pooler}' | base64 -d")?;
    let new = "a-new-key-for-the-poolers";
    let pods = release.sh("kubectl get pods --field-selector=status.phase=Running -o name")?;
    for keys in [format!("{old}\n{new}"), format!("{new}\n{old}"), new.to_owned()] {
        let patch = json!({"stringData": {"pooler": keys}});
        release.sh(&format!("kubectl patch secret shop-passwords -p '{patch}'"))?;
        retry("all pods have the keys", TIMEOUT, || {
            refresh_mounts(release)?;
            for pod in pods.lines() {
                ensure!(release.exec(pod, "cat /etc/primacy-pooler/key")? == keys, "{pod} has other keys");
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Deletes the poolers' pods during a transaction that outlasts their preStop hook.
fn check_shutdown(release: &Release, login: &Login) -> Result<()> {
    let primary = release.primary()?;
    let running = "psql -XAtc \"SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'\"";
    std::thread::scope(|scope| {
        let transaction = scope.spawn(|| login.sql(release, "INSERT INTO orders SELECT 2 FROM pg_sleep(12)"));
        wait_until("the transaction runs", TIMEOUT, || Ok(release.exec(&primary, running)? == "1"))?;
        release.delete_pods(POOLERS)?;
        transaction.join().ok().context("the client panicked")?
    })?;
    wait_for_poolers(release)?;
    let query = "SELECT count(*) FROM orders WHERE id = 2";
    let stored = retry("the new poolers serve", TIMEOUT, || login.sql(release, query))?;
    ensure!(stored == "1", "the transaction has stored {stored} rows");
    Ok(())
}

pub(super) fn run(release: &Release) -> Result<String> {
    release.install()?;
    let notes = upgrade(release, "pooler.enabled=true")?;
    ensure!(notes.contains("pooler-uri"), "{notes}");
    release.wait_healthy(3)?;
    wait_for_poolers(release)?;
    check_placement(release)?;
    let login = Login::new(release)?;
    retry("the application connects", TIMEOUT, || login.sql(release, "CREATE TABLE orders (id int)"))?;
    let secrets = || release.sh("kubectl get secret shop-passwords shop-pooler-tls -o 'jsonpath={..data}'");
    let generated = secrets()?;

    let switchover = without_error(release, &login, || switch_over(release)).context("switchover")?;
    let rolling = without_error(release, &login, || {
        upgrade(release, "podLabels.update=second")?;
        release.wait_healthy(3)
    })
    .context("RollingUpdate")?;
    let standbys_first = without_error(release, &login, || {
        upgrade(release, "podLabels.update=third,updateStrategy=StandbysFirst")?;
        release.wait_updated()
    })
    .context("StandbysFirst")?;
    ensure!(secrets()? == generated, "an upgrade has changed a Secret");

    check_logins(release, &login)?;
    check_shutdown(release, &login).context("deletion of the poolers")?;
    // Without a CA file, libpq accepts both certificates.
    let unverified = login.with("sslrootcert=absent&sslmode=require");
    without_error(release, &unverified, || {
        renew_certificate(release, &login)?;
        rotate_key(release)?;
        switch_over(release)
    })
    .context("new certificate and key")?;
    // A pooler learns of this change only if the leader accepts its key.
    release.exec(&release.primary()?, "psql -c \"ALTER USER later PASSWORD 'second'\"")?;
    for direct in direct_logins(release, &unverified.with("user=later&password=second"))? {
        retry("the new password is valid", TIMEOUT, || direct.sql(release, "SELECT 1"))?;
    }
    release.delete_namespace()?;
    Ok(format!(
        "no error in a switchover ({switchover}), a RollingUpdate ({rolling}) and StandbysFirst ({standbys_first}); \
         a new role, a deletion of the poolers, a new certificate and a new key work"
    ))
}
