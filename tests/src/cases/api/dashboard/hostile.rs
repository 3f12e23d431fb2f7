//! Names, tags and messages that try to become markup or terminal commands.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::page::{LAST_CHANGE, assert_clean, open, origin};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};

const HOSTILE: &str = "<img src=//192.0.2.9/x onerror=document.title=1>\"'\x1b[2J\u{202e}\t\nFORGED";

/// The text that the user sees for [`HOSTILE`].
const SHOWN: &str = r#"<img src=//192.0.2.9/x onerror=document.title=1>"'\u001b[2J\u202e\t\nFORGED"#;

/// Starts one member with a hostile tag, and writes the keys that only another program or an intruder could write.
fn start(cluster: &Cluster) -> Result<Node> {
    cluster.configure(json!({"tags": {"note": HOSTILE}}));
    let [node] = cluster.start()?;
    let member = json!({
        "conn_url": "postgres://192.0.2.2:5432/postgres",
        "api_url": "javascript://192.0.2.2:8008/patroni",
        "state": HOSTILE,
        "role": HOSTILE,
        "tags": {HOSTILE: [HOSTILE]},
        "progress": {"what": HOSTILE, "seconds": 1},
        "pending_restart": true,
        "pending_restart_reason": {HOSTILE: {}},
        "upstream": {"member": HOSTILE},
        // YAML does not allow this control character, so it cannot be in a tag or in the dynamic configuration.
        "waits": format!("{HOSTILE}\u{9b}"),
        "archive": {"error": HOSTILE},
    });
    let at = |lsn: &str| json!({"timeline": 1, "lsn": lsn});
    let loss = json!({
        "member": HOSTILE, "at": HOSTILE, "fork": at("0/10"), "end": at("0/20"), "bytes": 16, "transactions": 1,
        "listed": [], "prepared": 0, "missing": [],
    });
    let election = json!({"cause": HOSTILE, "leader": HOSTILE, "at": HOSTILE, "standby_cluster": true});
    let scheduled = json!({"leader": "h1", "member": HOSTILE, "scheduled_at": "2099-01-01T00:00:00+00:00"});
    for (key, value) in [
        (format!("members/{HOSTILE}"), member),
        ("primacy/losses/1".to_owned(), loss),
        ("primacy/elections/9".to_owned(), election),
        ("failover".to_owned(), scheduled),
    ] {
        cluster.etcdctl(&["put", &format!("/service/lab/{key}"), &value.to_string()])?;
    }
    ensure!(node.rest("PATCH", "/config", json!({"pause": true, "pause_reason": HOSTILE}))?.code == 200);
    wait_until("the agent has the keys", TIMEOUT, || Ok(node.get("/cluster")?.body["pause"] == true))?;
    Ok(node)
}

pub(super) fn in_browser(cluster: &Cluster) -> Result<()> {
    let node = start(cluster)?;
    let browser = open(cluster, &node)?;
    browser.wait_text("#members [data-member=h1]", &[&format!("note: {SHOWN}")])?;
    browser.wait_text("#members tbody th", &[SHOWN])?;
    browser.wait_text(
        "#verdict",
        &[&format!("Reason: {SHOWN}"), &format!("{SHOWN} is waiting: {SHOWN}\\u009b")],
    )?;
    browser.wait_text("#topology", &[SHOWN])?;
    browser.wait_text(LAST_CHANGE, &[SHOWN])?;
    browser.click("#switchover")?;
    browser.wait_text("#candidate", &[SHOWN])?;
    browser.click("#cancel")?;
    browser.screenshot("dashboard-hostile")?;
    let traces =
        "return [document.querySelectorAll('img').length, /[\\x1b\\u202e]/.test(document.body.textContent)]";
    assert_eq!(browser.run(traces, json!([]))?, json!([1, false]), "only the logo is an image");
    assert_clean(&browser, &origin(&node), &[])
}

pub(super) fn in_terminal(cluster: &Cluster) -> Result<()> {
    let node = start(cluster)?;
    let is_unsafe = |c: char| c == '\u{202e}' || (c.is_control() && c != '\n' && c != '\t');
    for command in [
        "list",
        "list -e -f tsv",
        "list -f json",
        "list -f yaml",
        "topology",
        "history",
        "history -f json",
        "show-config",
        "show-config -f tsv",
        "doctor",
        "version lab",
        "reload lab",
    ] {
        let text = node.cli(&command.split(' ').collect::<Vec<_>>())?.text;
        ensure!(text.contains("FORGED"), "`{command}` does not show the text: {text}");
        let is_forged = text.lines().any(|line| line.trim_start_matches('|').starts_with("FORGED"));
        ensure!(!text.contains(is_unsafe) && !is_forged, "`{command}` prints {text:?}");
    }
    let rows: Value = serde_json::from_str(&node.cli(&["list", "-f", "json"])?.checked()?)?;
    assert_eq!([&rows[0]["Member"], &rows[1]["Tags"]["note"]], [HOSTILE; 2]);
    let tsv = node.cli(&["list", "-e", "-f", "tsv"])?.checked()?;
    let mut tabs = tsv.lines().map(|line| line.matches('\t').count());
    assert_eq!(tabs.next().context("a header")?, tabs.next().context("a row")?);
    Ok(())
}
