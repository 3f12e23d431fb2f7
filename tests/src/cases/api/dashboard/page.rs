//! Selectors and checks that the dashboard's cases share.

use anyhow::{Result, ensure};

use crate::cases::harness::{Cluster, Node};
use crate::client::REST_PORT;
use crate::client::browser::Browser;

/// The newest entry of the timeline.
pub(super) const LAST_CHANGE: &str = "#timeline li";

pub(super) fn origin(node: &Node) -> String {
    format!("http://{}:{REST_PORT}", node.host.address())
}

/// Starts a browser on the dashboard of `node`.
pub(super) fn open(cluster: &Cluster, node: &Node) -> Result<Browser> {
    let browser = Browser::start(cluster.lab())?;
    browser.open(&format!("{}/ui", origin(node)))?;
    Ok(browser)
}

pub(super) fn row(node: &Node) -> String {
    format!("#members [data-member={}]", node.name())
}

pub(super) fn tile(title: &str) -> String {
    format!("[data-tile='{title}']")
}

/// The last of `nodes` in the topology, if each is below the one before it.
pub(super) fn chain(nodes: &[&Node]) -> String {
    let items: Vec<_> = nodes.iter().map(|node| format!("li[data-member={}]", node.name())).collect();
    format!("#topology {}", items.join(" > ul > "))
}

/// Checks that the page has requested only URLs that begin with `prefix`, and that each console message contains one of the
/// `expected` texts.
pub(super) fn assert_clean(browser: &Browser, prefix: &str, expected: &[&str]) -> Result<()> {
    let requests = browser.requests()?;
    ensure!(requests.iter().any(|url| url.ends_with("/ui/state")), "the requests were not recorded");
    let foreign: Vec<_> = requests.iter().filter(|url| !url.starts_with(&format!("{prefix}/"))).collect();
    ensure!(foreign.is_empty(), "the page has requested {foreign:?}");
    let mut messages = browser.console()?;
    messages.retain(|message| !expected.iter().any(|text| message.contains(text)));
    ensure!(messages.is_empty(), "the console shows {messages:#?}");
    Ok(())
}
