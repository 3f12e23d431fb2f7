//! Drives a headless Chromium on the lab's client host, through ChromeDriver's WebDriver API.

use std::cell::RefCell;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::{http, in_namespace};
use crate::lab::Lab;
use crate::lab::shell::{Job, Shell, wait_for, wait_until};
use crate::network::{CLIENT, NODES};
use crate::system::packages::{self, Requirement};
use crate::system::paths;

const DRIVER_PORT: u16 = 9515;

/// Seconds for a command, or for a page to show a change.
const TIMEOUT: u64 = 120;

/// A name that the browser resolves to the first node.
pub(crate) const FOREIGN_NAME: &str = "foreign.test";

/// WebDriver's code of the Enter key.
pub(crate) const ENTER: &str = "\u{e007}";
/// WebDriver's code of the Tab key.
pub(crate) const TAB: &str = "\u{e004}";
/// WebDriver's code of the Escape key.
pub(crate) const ESCAPE: &str = "\u{e00c}";

/// A browser with one tab. Dropping it ends its processes.
pub struct Browser {
    namespace: PathBuf,
    /// The path below which commands are sent.
    session: String,
    /// The console messages that [`Browser::console`] has fetched, because ChromeDriver returns each only once.
    messages: RefCell<Vec<String>>,
    _driver: Job,
}

impl Browser {
    /// Installs Chromium if necessary, and starts it. It can reach only the lab's hosts.
    pub fn start(lab: &Lab) -> Result<Browser> {
        packages::install_for(&[
            Requirement { package: "chromium", program: "chromium" },
            Requirement { package: "chromium-driver", program: "chromedriver" },
        ])?;
        let shell = Shell::new(&lab.name, CLIENT);
        let _driver = shell.spawn(&["chromedriver", &format!("--port={DRIVER_PORT}")])?;
        let mut browser = Browser {
            namespace: lab.namespace(CLIENT)?,
            session: String::new(),
            messages: RefCell::default(),
            _driver,
        };
        wait_until("ChromeDriver is ready", TIMEOUT, || {
            Ok(browser.send("GET", "/status", None)?["ready"] == true)
        })?;
        let first = NODES[0].address();
        let args = [
            "--headless=new",
            // The sandbox needs user namespaces, which a container may not allow.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-proxy-server",
            "--hide-scrollbars",
            &format!(
                "--host-resolver-rules=MAP {FOREIGN_NAME} {first}, MAP * ~NOTFOUND, EXCLUDE 192.0.2.*, EXCLUDE 127.0.0.1"
            ),
            &format!("--user-data-dir={}", shell.home().join("chromium").display()),
        ];
        let wanted = json!({
            "acceptInsecureCerts": true,
            "goog:chromeOptions": {"args": args},
            "goog:loggingPrefs": {"browser": "ALL", "performance": "ALL"},
        });
        let session =
            browser.send("POST", "/session", Some(json!({"capabilities": {"alwaysMatch": wanted}})))?;
        browser.session = format!("/session/{}", session["sessionId"].as_str().context("a session ID")?);
        browser.resize(1280, 900)?;
        Ok(browser)
    }

    fn send(&self, method: &'static str, path: &str, body: Option<Value>) -> Result<Value> {
        let full = format!("{}{path}", self.session);
        let request = move || async move {
            let (address, body) = (format!("127.0.0.1:{DRIVER_PORT}"), body.map(|body| body.to_string()));
            tokio::time::timeout(
                Duration::from_secs(TIMEOUT),
                http::send(&address, method, &full, None, body),
            )
            .await?
        };
        let mut response =
            in_namespace(self.namespace.clone(), request)?.join().ok().context("the lab has ended")??;
        ensure!(response.code == 200, "WebDriver {path}: {}", response.body["value"]["message"]);
        Ok(response.body["value"].take())
    }

    fn post(&self, path: &str, body: Value) -> Result<Value> {
        self.send("POST", path, Some(body))
    }

    /// Loads a page.
    pub fn open(&self, url: &str) -> Result<()> {
        self.post("/url", json!({ "url": url })).map(drop)
    }

    /// Sets the size of the viewport, in CSS pixels.
    pub fn resize(&self, width: u32, height: u32) -> Result<()> {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.post(
            "/goog/cdp/execute",
            json!({"cmd": "Emulation.setDeviceMetricsOverride", "params": metrics}),
        )
        .map(drop)
    }

    /// Runs the body of a function in the page, and returns its result. A promise is awaited.
    pub fn run(&self, script: &str, arguments: Value) -> Result<Value> {
        self.post("/execute/sync", json!({"script": script, "args": arguments}))
    }

    /// The rendered text of the first element that matches `selector`, with single spaces between its words.
    pub fn text(&self, selector: &str) -> Result<String> {
        let text = self.run("return document.querySelector(arguments[0])?.innerText", json!([selector]))?;
        let text = text.as_str().with_context(|| format!("no element matches {selector}"))?;
        Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// Waits until that text contains all `parts`, and returns it.
    pub(crate) fn wait_text(&self, selector: &str, parts: &[&str]) -> Result<String> {
        wait_for(&format!("{selector} shows {parts:?}"), TIMEOUT, || {
            let text = self.text(selector)?;
            ensure!(parts.iter().all(|part| text.contains(part)), "it shows {text:?}");
            Ok(Some(text))
        })
    }

    /// Sends a command to the first element that matches `selector`.
    fn command(&self, selector: &str, command: &str, body: Value) -> Result<()> {
        let found = self.post("/element", json!({"using": "css selector", "value": selector}))?;
        let id =
            found.as_object().and_then(|found| found.values().next()?.as_str()).context("an element ID")?;
        self.post(&format!("/element/{id}/{command}"), body).map(drop)
    }

    /// Clicks an element once it is enabled.
    pub(crate) fn click(&self, selector: &str) -> Result<()> {
        self.wait_text(&format!("{selector}:enabled"), &[])?;
        self.command(selector, "click", json!({}))
    }

    /// Replaces the content of an input field.
    pub fn fill(&self, selector: &str, text: &str) -> Result<()> {
        self.command(selector, "clear", json!({}))?;
        self.command(selector, "value", json!({ "text": text }))
    }

    /// Types into the element that has the focus.
    pub(crate) fn press(&self, keys: &[&str]) -> Result<()> {
        let stroke = |key: char| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        let strokes: Vec<_> = keys.concat().chars().flat_map(stroke).collect();
        self.post("/actions", json!({"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]}))
            .map(drop)
    }

    /// Saves the viewport as `NAME.png` among the lab's reports.
    pub(crate) fn screenshot(&self, name: &str) -> Result<()> {
        let image =
            BASE64_STANDARD.decode(self.send("GET", "/screenshot", None)?.as_str().context("an image")?)?;
        fs::create_dir_all(paths::reports())?;
        fs::write(paths::reports().join(format!("{name}.png")), image)?;
        paths::chown_to_target_owner(&paths::reports());
        Ok(())
    }

    fn log(&self, kind: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.post("/se/log", json!({ "type": kind }))?)?)
    }

    /// All warnings and errors in the console, including failed requests and violations of the content security policy.
    pub fn console(&self) -> Result<Vec<String>> {
        let serious =
            self.log("browser")?.into_iter().filter(|it| it["level"] == "SEVERE" || it["level"] == "WARNING");
        self.messages
            .borrow_mut()
            .extend(serious.filter_map(|entry| entry["message"].as_str().map(str::to_owned)));
        Ok(self.messages.borrow().clone())
    }

    /// The URLs that pages from HTTP servers have requested since the last call.
    pub fn requests(&self) -> Result<Vec<String>> {
        let url = |entry: &Value| {
            let event = serde_json::from_str::<Value>(entry["message"].as_str()?).ok()?["message"].take();
            let is_page = event["params"]["documentURL"].as_str()?.starts_with("http");
            let url = event["params"]["request"]["url"].as_str()?;
            (event["method"] == "Network.requestWillBeSent" && is_page).then(|| url.to_owned())
        };
        Ok(self.log("performance")?.iter().filter_map(url).collect())
    }
}
