//! Drives headless Chromium, if Debian's package of it is installed. It speaks the DevTools protocol.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::assay::wait_until;
use crate::support::tools::{report_skipped, skip};

/// A browser with one open page.
pub(crate) struct Browser {
    child: Child,
    replies: BufReader<ChildStdout>,
    session: Option<Value>,
    home: TempDir,
}

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const CHROMIUM: &str = "/usr/bin/chromium";

/// Flags that permit no connections but those to the page's server, and leave no files behind.
const FLAGS: [&str; 10] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--lang=en",
];

/// Timeout of the browser in seconds.
const BROWSER_TIMEOUT: &str = "240";

/// Returns true if there is no browser, and reports that the test is skipped.
pub(crate) fn skip_without_browser() -> bool {
    let is_missing = !Path::new(CHROMIUM).exists();
    if is_missing {
        let reason = format!("{CHROMIUM} is not there, the page is not tested (apt: chromium)");
        let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
        // without root, CI cannot install it
        if is_root { skip(&reason) } else { report_skipped(&reason) }
    }
    is_missing
}

/// Opens a page, and returns its document as soon as all selectors match.
pub(crate) fn document(url: &str, selectors: &[&str]) -> String {
    let mut browser = Browser::open(url, 1200);
    for selector in selectors {
        browser.texts(selector);
    }
    browser.evaluate("document.documentElement.outerHTML").as_str().unwrap().to_owned()
}

// === impl Browser ===

impl Browser {
    /// Opens a page in a window of this width.
    pub(crate) fn open(url: &str, width: u32) -> Self {
        let home = tempfile::tempdir().unwrap();
        let data = format!("--user-data-dir={}", home.path().display());
        let mut command = Command::new("sh");
        // the protocol uses the descriptors 3 and 4
        command.args(["-c", r#"exec "$@" 3<&0 4>&1 >&2"#, "sh", "timeout", BROWSER_TIMEOUT, CHROMIUM]);
        command.args(FLAGS).args(["--remote-debugging-pipe", &data, "about:blank"]).env("HOME", home.path());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();

        let replies = BufReader::new(child.stdout.take().unwrap());
        let downloads = json!({ "behavior": "allow", "downloadPath": home.path() });
        let mut browser = Self { child, replies, session: None, home };
        browser.call("Browser.setDownloadBehavior", &downloads);
        let target = browser.call("Target.createTarget", &json!({ "url": "about:blank" }))["targetId"].take();
        let mut attached = browser.call("Target.attachToTarget", &json!({ "targetId": target, "flatten": true }));
        browser.session = Some(attached["sessionId"].take());

        // nothing has to be scrolled into a window of this height
        let window = json!({ "width": width, "height": 3000, "deviceScaleFactor": 1, "mobile": false });
        browser.call("Emulation.setDeviceMetricsOverride", &window);
        browser.call("Page.navigate", &json!({ "url": url }));
        browser
    }

    /// Returns the value of a JavaScript expression.
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let mut reply = self.call("Runtime.evaluate", &json!({ "expression": expression, "returnByValue": true }));
        assert!(reply["exceptionDetails"].is_null(), "{reply}");
        reply["result"]["value"].take()
    }

    /// Waits until a selector matches, and returns the texts of its elements.
    pub(crate) fn texts(&mut self, selector: &str) -> Vec<String> {
        let expression = format!("[...document.querySelectorAll({selector:?})].map((it) => it.textContent)");
        let mut texts: Vec<String> = Vec::new();
        wait_until(selector, WAIT_TIMEOUT, || {
            texts = serde_json::from_value(self.evaluate(&expression)).unwrap();
            !texts.is_empty()
        });
        texts
    }

    /// Clicks the first element of a selector with the mouse, at this share of its width.
    pub(crate) fn click(&mut self, selector: &str, share: f64) {
        self.texts(selector);
        let area = self.evaluate(&format!("document.querySelector({selector:?}).getBoundingClientRect().toJSON()"));
        let [left, top, width, height] = ["x", "y", "width", "height"].map(|name| area[name].as_f64().unwrap());
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({
                "type": kind, "x": left + share * width, "y": top + height / 2.0, "button": "left", "clickCount": 1,
            });
            self.call("Input.dispatchMouseEvent", &event);
        }
    }

    /// Sets the value of a field or of a list.
    pub(crate) fn enter(&mut self, selector: &str, value: &str) {
        let element = format!("document.querySelector({selector:?})");
        self.evaluate(&format!("{element}.value = {value:?}"));
        self.evaluate(&format!("for (const name of ['input', 'change']) {element}.dispatchEvent(new Event(name))"));
    }

    /// Waits for a download, and returns its content.
    pub(crate) fn downloaded(&self, name: &str) -> String {
        let path = self.home.path().join(name);
        wait_until(name, WAIT_TIMEOUT, || path.metadata().is_ok_and(|file| file.len() > 0));
        std::fs::read_to_string(path).unwrap()
    }

    fn call(&mut self, method: &str, params: &Value) -> Value {
        let mut request = json!({ "id": 1, "method": method, "params": params });
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        self.child.stdin.as_ref().unwrap().write_all(format!("{request}\0").as_bytes()).unwrap();

        // events have no id
        let mut messages = (&mut self.replies).split(0).map(|text| serde_json::from_slice(&text.unwrap()).unwrap());
        let mut reply = messages.find(|message: &Value| message["id"] == 1).expect("the browser has ended");
        // a page that is still loading replaces the one that got the call
        if reply["error"]["message"] == "Inspected target navigated or closed" {
            return self.call(method, params);
        }
        assert!(reply["error"].is_null(), "{method}: {reply}");
        reply["result"].take()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // this closes the pipe, with which the browser ends
        let _ = self.child.wait();
    }
}
