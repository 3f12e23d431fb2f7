//! Changes from the dashboard, and attempts at them from other sites.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::page::{assert_clean, origin, row};
use crate::cases::harness::{Cluster, Job, Node, TIMEOUT, wait_until};
use crate::client::REST_PORT;
use crate::client::browser::{Browser, ENTER, ESCAPE, FOREIGN_NAME, TAB};
use crate::network::CLIENT;
use crate::system::packages::{self, Requirement};

const PASSWORD: &str = "pässword: <b>";

/// The port of the client host on which HAProxy serves the other site.
const PROXY_PORT: u16 = 8080;

/// Starts HAProxy on the client host. It forwards `/db/` to `node` with another `Host` header, and has an empty page of its
/// own at every other path.
fn start_proxy(cluster: &Cluster, node: &Node) -> Result<Job> {
    packages::install_for(&[Requirement { package: "haproxy", program: "haproxy" }])?;
    let (client, agent) = (cluster.client(), format!("{}:{REST_PORT}", node.host.address()));
    let config = format!(
        "defaults\n mode http\n timeout connect 10s\n timeout client 60s\n timeout server 60s\n\
         listen site\n bind :{PROXY_PORT}\n\
         http-request return status 200 content-type text/html string <body></body> unless {{ path_beg /db/ }}\n\
         http-request replace-path ^/db(.*) \\1\n http-request set-header Host {agent}\n server agent {agent}\n"
    );
    fs::write(client.home().join("haproxy.cfg"), config)?;
    let proxy = client.spawn(&["/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg"])?;
    let url = format!("http://127.0.0.1:{PROXY_PORT}/db/patroni");
    wait_until("the proxy forwards", TIMEOUT, || client.run(&["curl", "-fsS", &url]).map(|_| true))?;
    Ok(proxy)
}

fn proxy_origin() -> String {
    format!("http://{}:{PROXY_PORT}", CLIENT.address())
}

fn require_password(cluster: &Cluster, password: &str) {
    cluster.configure(json!({"restapi": {"authentication": {"username": "admin", "password": password}}}));
}

/// Confirms the open dialog, and waits for its outcome.
fn confirm(browser: &Browser, password: &str, outcome: &[&str]) -> Result<()> {
    browser.fill("#user", "admin")?;
    browser.fill("#password", password)?;
    browser.click("#confirm")?;
    browser.wait_text("#outcome", outcome).map(drop)
}

fn is_paused(node: &Node) -> Result<bool> {
    Ok(node.get("/config")?.body["pause"] == true)
}

/// The dashboard is behind a reverse proxy, under a prefix.
pub(super) fn switchover_and_pause(cluster: &Cluster) -> Result<()> {
    require_password(cluster, PASSWORD);
    let [first, second, third] = cluster.nodes();
    third.configure(json!({"tags": {"nofailover": true}}));
    cluster.start::<3>()?;
    cluster.wait_electable(&[&second])?;
    let (_proxy, prefix) = (start_proxy(cluster, &third)?, format!("{}/db", proxy_origin()));
    let browser = Browser::start(cluster.lab())?;
    browser.open(&format!("{prefix}/ui/"))?;
    browser.wait_text("#verdict", &["Healthy"])?;

    browser.click("#switchover")?;
    browser.wait_text("#dialog", &["Switch over from h1?"])?;
    browser.click("#candidate option[value=h2]")?;
    confirm(&browser, "wrong", &["password is wrong"])?;
    browser.click("#candidate option[value=h3]")?;
    confirm(&browser, PASSWORD, &["switchover is not possible", "HTTP 412"])?;
    browser.screenshot("dashboard-dialog")?;
    ensure!(first.is_ok("/primary"), "a refused switchover has moved the primary");
    browser.click("#candidate option[value=h2]")?;
    confirm(&browser, PASSWORD, &["Successfully switched over to \"h2\""])?;
    browser.press(&[ESCAPE])?;
    browser.wait_text(&row(&second), &["Primary"])?;
    ensure!(second.is_ok("/primary"));

    // The focus has returned to the switchover button, and the rest needs only the keyboard.
    browser.press(&[TAB, ENTER, "kernel update", TAB, TAB, "admin", TAB, "wrong", ENTER])?;
    browser.wait_text("#outcome", &["password is wrong"])?;
    ensure!(!is_paused(&third)?, "the wrong password has paused the cluster");
    confirm(&browser, PASSWORD, &["Maintenance mode is on"])?;
    browser.press(&[ENTER])?;
    browser.wait_text("#verdict", &["Maintenance", "no automatic failover", "kernel update"])?;
    ensure!(is_paused(&third)?);

    browser.wait_text("#pause", &["Resume"])?;
    browser.click("#pause")?;
    assert_eq!(browser.run("return document.getElementById('password').value", json!([]))?, "");
    confirm(&browser, PASSWORD, &["Maintenance mode is off"])?;
    ensure!(!is_paused(&third)?);
    assert_clean(&browser, &prefix, &["status of 401", "status of 412"])
}

/// Posts `arguments[1]` to `arguments[0]` in every way that needs no preflight, and tries those that need one.
const ATTEMPTS: &str = r#"
    const [url, body] = arguments;
    const options = { method: "POST", body, credentials: "include" };
    const frame = Object.assign(document.createElement("iframe"), { name: `frame${Math.random()}` });
    document.body.append(frame);
    const form = Object.assign(document.createElement("form"), { method: "post", action: url, enctype: "text/plain", target: frame.name });
    form.append(Object.assign(document.createElement("input"), { name: `${body.slice(0, -1)},"x":"`, value: '"}' }));
    document.body.append(form);
    const loaded = new Promise((done) => frame.addEventListener("load", done));
    form.submit();
    return Promise.allSettled([
        loaded,
        fetch(url, { ...options, mode: "no-cors" }),
        fetch(url, { ...options, mode: "no-cors", referrerPolicy: "no-referrer" }),
        fetch(url, { ...options, headers: { "X-Requested-With": "primacy" } }),
    ]).then(() => null);
"#;

/// How many requests for `path` the agent has answered with `status`.
fn logged(node: &Node, path: &str, status: u16) -> usize {
    let fields = format!("path={path} status={status}");
    node.log().lines().filter(|line| line.contains(&fields)).count()
}

/// Has a page of `site` ask `primary` for a switchover and a restart, and checks that the agent refuses each request.
fn assert_refused(browser: &Browser, site: &str, primary: &Node) -> Result<()> {
    browser.open(site)?;
    let started = primary.sql("SELECT pg_postmaster_start_time()")?;
    for (path, body) in [("/switchover", r#"{"leader":"h1"}"#), ("/restart", r#"{"role":"primary"}"#)] {
        let before = logged(primary, path, 403);
        browser.run(ATTEMPTS, json!([origin(primary) + path, body]))?;
        ensure!(primary.is_ok("/primary"), "{site} has caused a {path}");
        wait_until(
            "the agent logs three refusals",
            TIMEOUT,
            || Ok(logged(primary, path, 403) == before + 3),
        )?;
    }
    assert_eq!(primary.sql("SELECT pg_postmaster_start_time()")?, started);
    Ok(())
}

pub(super) fn cross_site(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    let _proxy = start_proxy(cluster, &primary)?;
    let browser = Browser::start(cluster.lab())?;
    assert_refused(&browser, &proxy_origin(), &primary)?;

    let frame = "const frame = Object.assign(document.createElement('iframe'), {src: arguments[0]});
        document.body.append(frame); return new Promise((done) => frame.addEventListener('load', () => done()))";
    browser.run(frame, json!([origin(&primary) + "/ui"]))?;
    ensure!(
        browser.console()?.iter().any(|message| message.contains("frame-ancestors")),
        "the page was framed"
    );

    // After DNS rebinding, the other site's name leads to the agent.
    let reload = "return fetch(arguments[0], {method: 'POST'}).then((response) => response.status)";
    browser.open(&format!("http://{FOREIGN_NAME}:{REST_PORT}/patroni"))?;
    assert_eq!(browser.run(reload, json!(["/reload"]))?, 403);
    // The loopback address is a secure context, in which the browser sends `Sec-Fetch-Site`.
    browser.open(&format!("http://127.0.0.1:{PROXY_PORT}/db/patroni"))?;
    assert_eq!(browser.run(reload, json!(["/db/reload"]))?, 202);

    require_password(cluster, "secret");
    let url = origin(&primary) + "/reload";
    let curl = |login: &str| {
        cluster.client().run(&["curl", "-so/dev/null", "-w%{http_code}", "-XPOST", "-u", login, &url])
    };
    wait_until("a reload makes the agent require the password", TIMEOUT, || {
        Ok(curl("admin:wrong")? == "401")
    })?;
    assert_eq!(curl("admin:secret")?, "202");
    // The browser caches the password, and then adds it to requests by itself.
    browser.open(&format!("{}/diagnostics", origin(&primary).replace("//", "//admin:secret@")))?;
    browser.open(&format!("{}/patroni", origin(&primary)))?;
    assert_eq!(browser.run(reload, json!(["/reload"]))?, 202);
    assert_refused(&browser, &proxy_origin(), &primary)
}
