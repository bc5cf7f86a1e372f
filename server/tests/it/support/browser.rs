//! Headless Chromium, controlled through chromedriver.

use std::fs;
use std::path::Path;
use std::time::Duration;

use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::{find_programs, is_snap, missing};
use grapevine_testbed::process_group::ProcessGroup;
use grapevine_testbed::wait::{Polling, TIMEOUT};
use serde_json::json;
use thirtyfour::error::WebDriverResult;
use thirtyfour::extensions::query::ElementQueryable;
use thirtyfour::{
    By, CapabilitiesHelper, ChromeCapabilities, ChromiumLikeCapabilities, DesiredCapabilities, WebDriver, WebElement,
    WindowHandle,
};

/// The first has the same engine as the full browsers, and starts with a quarter of their CPU time.
const BROWSERS: [&str; 5] =
    ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/// Longer than the dashboard's own pause after an action, as an operating system's settings allow.
const DOUBLE_CLICK_GAP: Duration = Duration::from_millis(700);

/// A browser window. Closes when dropped.
pub(crate) struct Browser {
    driver: WebDriver,
    url: String,
    _processes: ProcessGroup,
    _dir: tempfile::TempDir,
}

impl Browser {
    /// Opens a page with reduced motion, because drawing animations in software takes most of a core.
    pub(crate) async fn open(url: &str) -> Self {
        Self::open_with(url, &["--force-prefers-reduced-motion"]).await
    }

    pub(crate) async fn open_animated(url: &str) -> Self {
        Self::open_with(url, &[]).await
    }

    async fn open_with(url: &str, flags: &[&str]) -> Self {
        let chromedriver = unconfined(&["chromedriver"]);
        let [port] = free_ports();
        let dir = tempfile::tempdir().unwrap();
        let command = [chromedriver.as_str(), &format!("--port={port}"), "--allowed-ips=127.0.0.1"];
        // The driver creates the browser's profile in the temporary directory.
        // Chromium decodes file names by the locale.
        let environment = [("TMPDIR", dir.path().display().to_string()), ("LC_ALL", "C.UTF-8".to_owned())];
        let processes = ProcessGroup::spawn(&command, &dir.path().join("log"), &environment);
        let driver_url = format!("http://127.0.0.1:{port}");
        let driver = session(&driver_url, flags).await;
        driver.goto(url).await.unwrap();
        Self { driver, url: driver_url, _processes: processes, _dir: dir }
    }

    /// Waits for an element with this `data-testid` that contains `text`.
    pub(crate) async fn wait_for_text(&self, testid: &str, text: &str) -> WebElement {
        let polling = Polling::start();
        let selector = format!("[data-testid='{testid}']");
        loop {
            for element in self.driver.find_all(By::Css(selector.as_str())).await.unwrap() {
                // An element may be replaced while it is read.
                if element.text().await.is_ok_and(|found| found.contains(text)) {
                    return element;
                }
            }
            assert!(polling.has_time(), "no {testid:?} with {text:?}; page text:\n{}", self.text().await);
            polling.pause().await;
        }
    }

    /// Waits for the first snapshot, which follows the connection. Until then, the dashboard refuses every action.
    pub(crate) async fn wait_until_current(&self) {
        self.wait_for_text("connection", "Connected").await;
        self.wait_until("return /updated/.test(document.body.textContent)").await;
        self.wait_for_count("[data-testid='page'].old", 0).await;
    }

    /// Navigates to a dashboard view.
    pub(crate) async fn open_view(&self, view: &str) {
        self.click(&format!("nav [href='#{view}']")).await;
        self.wait_for_attribute(&format!("nav [href='#{view}']"), "aria-current", "page").await;
    }

    /// Runs [`Self::wait_for_text`] in the Files view, then returns to the current view.
    pub(crate) async fn wait_in_files_view(&self, testid: &str, text: &str) {
        let before = self.eval("const before = location.hash; location.hash = '#files'; return before").await.unwrap();
        self.wait_for_text(testid, text).await;
        self.eval(&format!("location.hash = {before}")).await.unwrap();
    }

    /// Waits until exactly `count` elements match.
    pub(crate) async fn wait_for_count(&self, selector: &str, count: usize) -> Vec<WebElement> {
        let polling = Polling::start();
        loop {
            let found = self.driver.find_all(By::Css(selector)).await.unwrap();
            if found.len() == count {
                return found;
            }
            assert!(polling.has_time(), "{} of {selector:?} instead of {count}:\n{}", found.len(), self.text().await);
            polling.pause().await;
        }
    }

    /// Waits for a matching element and returns the first.
    pub(crate) async fn find(&self, selector: &str) -> WebElement {
        let query = self.driver.query(By::Css(selector)).wait(TIMEOUT, Duration::from_millis(100));
        query.first().await.unwrap_or_else(|error| panic!("no {selector:?}: {error}"))
    }

    /// Waits until `attribute` of the first matching element equals `value`.
    pub(crate) async fn wait_for_attribute(&self, selector: &str, attribute: &str, value: &str) {
        let polling = Polling::start();
        loop {
            let now = self.find(selector).await.attr(attribute).await.ok().flatten();
            if now.as_deref() == Some(value) {
                return;
            }
            assert!(polling.has_time(), "{attribute} of {selector:?} is {now:?} instead of {value:?}");
            polling.pause().await;
        }
    }

    /// Runs `body` as an async JavaScript function in the page and returns its result.
    pub(crate) async fn eval(&self, body: &str) -> Result<serde_json::Value, String> {
        let script = format!(
            "const done = arguments[0];
             (async () => {{ {body} }})().then(value => done({{value}}), error => done({{error: String(error)}}));"
        );
        self.driver.set_script_timeout(TIMEOUT).await.unwrap();
        // This fails if the page navigates away during the script.
        let response = self.driver.execute_async(script, []).await.map_err(|error| error.to_string())?;
        let mut response: serde_json::Value = response.convert().unwrap();
        match response.get("error").and_then(serde_json::Value::as_str) {
            Some(error) => Err(error.to_owned()),
            None => Ok(response["value"].take()),
        }
    }

    /// Switches the dashboard to another user.
    pub(crate) async fn switch_user(&self, user: &str) {
        self.wait_until(&format!(
            "const field = document.querySelector(`[data-testid='user']`);
             if (field) {{ field.value = '{user}'; field.dispatchEvent(new Event('change')); }}
             return Boolean(field)"
        ))
        .await;
    }

    /// Waits for a matching element and clicks it.
    pub(crate) async fn click(&self, selector: &str) {
        let polling = Polling::start();
        let selector = &format!(":is({selector}):not([aria-busy='true'])");
        // Retry, because the element may be replaced or briefly covered.
        while let Err(error) = self.find(selector).await.click().await {
            assert!(polling.has_time(), "{selector:?} can't be clicked: {error}");
            polling.pause().await;
        }
    }

    /// Waits for a visible button with exactly this label and clicks it.
    pub(crate) async fn click_button(&self, label: &str) {
        self.wait_until(&format!("const button = {}; button?.click(); return Boolean(button)", button(label))).await;
    }

    /// Clicks twice where the first button with this label is, slowly enough for the page to change in between.
    pub(crate) async fn double_click(&self, label: &str) {
        self.wait_until(&format!("return Boolean({})", button(label))).await;
        let centre = format!(
            "const button = {}; button.scrollIntoView({{ block: 'nearest' }});
             const box = button.getBoundingClientRect(); return [box.x + box.width / 2, box.y + box.height / 2]",
            button(label)
        );
        let centre = self.eval(&centre).await.unwrap();

        for count in [1, 2] {
            for kind in ["mousePressed", "mouseReleased"] {
                let event =
                    json!({"type": kind, "x": centre[0], "y": centre[1], "button": "left", "clickCount": count});
                self.devtools("Input.dispatchMouseEvent", event).await;
            }
            tokio::time::sleep(DOUBLE_CLICK_GAP).await;
        }
    }

    /// Opens `url` in a new tab, and returns the tab that was current.
    pub(crate) async fn open_tab(&self, url: &str) -> WindowHandle {
        let previous = self.switch_tab(self.driver.new_tab().await.unwrap()).await;
        self.driver.goto(url).await.unwrap();
        previous
    }

    /// Returns the tab that was current.
    pub(crate) async fn switch_tab(&self, tab: WindowHandle) -> WindowHandle {
        let previous = self.driver.window().await.unwrap();
        self.driver.switch_to_window(tab).await.unwrap();
        previous
    }

    pub(crate) async fn back(&self) {
        self.driver.back().await.unwrap();
    }

    pub(crate) async fn forward(&self) {
        self.driver.forward().await.unwrap();
    }

    pub(crate) async fn reload(&self) {
        self.driver.refresh().await.unwrap();
    }

    pub(crate) async fn resize(&self, width: u32, height: u32) {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
    }

    /// Clicks across the canvas until the JavaScript expression `chosen` is true. Node positions are not in the DOM.
    pub(crate) async fn click_canvas_until(&self, chosen: &str) {
        let search = format!(
            "const canvas = document.querySelector('main > :not([hidden]) canvas'), box = canvas.getBoundingClientRect();
             for (let x = 0; x < box.width; x += 10) for (let y = 0; y < box.height; y += 10) {{
                 canvas.dispatchEvent(new MouseEvent('click', {{ clientX: box.x + x, clientY: box.y + y, bubbles: true }}));
                 await null;
                 if ({chosen}) return true;
             }}"
        );
        self.blocking_the_page(self.wait_until(&search)).await;
    }

    /// Runs a script that can block the page for seconds on a busy machine. The dashboard then drops its backlog, and
    /// refuses actions until it has a new snapshot, so this waits for that too.
    async fn blocking_the_page<T>(&self, script: impl Future<Output = T>) -> T {
        let is_current = "return !document.querySelector(`[data-testid='page'].old`)";
        let was_current = self.eval(is_current).await == Ok(json!(true));
        let result = script.await;
        if was_current {
            // The pause lets the overdue timer that marks the page run first.
            self.wait_until(&format!("await new Promise(resume => setTimeout(resume, 50)); {is_current}")).await;
        }
        result
    }

    /// Selects a file in the matching file input.
    pub(crate) async fn select_file(&self, selector: &str, file: &Path) {
        self.find(selector).await.send_keys(file.to_str().unwrap()).await.unwrap();
    }

    /// Waits until `condition`, the body of an async JavaScript function, returns true.
    pub(crate) async fn wait_until(&self, condition: &str) {
        let polling = Polling::start();
        while self.eval(condition).await != Ok(json!(true)) {
            assert!(polling.has_time(), "script never returned true: {condition}; page text:\n{}", self.text().await);
            polling.pause().await;
        }
    }

    pub(crate) async fn wait_for_focus(&self, selector: &str) {
        self.wait_until(&format!("return document.activeElement.matches({})", json!(selector))).await;
    }

    /// Sends a command of the Chrome `DevTools` protocol.
    pub(crate) async fn devtools(&self, command: &str, params: serde_json::Value) {
        let address = format!("{}/session/{}/goog/cdp/execute", self.url, self.driver.session_id());
        let body = json!({"cmd": command, "params": params});
        let response = reqwest::Client::new().post(address).json(&body).send().await.unwrap();
        assert!(response.status().is_success(), "{command}: {}", response.text().await.unwrap());
    }

    /// Emulates `prefers-color-scheme`: `light` or `dark`.
    pub(crate) async fn set_color_scheme(&self, scheme: &str) {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", features).await;
    }

    /// Limits upload throughput. `None` removes the limit.
    pub(crate) async fn throttle_uploads(&self, bytes_a_second: Option<u32>) {
        let upload = bytes_a_second.map_or(-1, i64::from);
        let conditions = json!({"offline": false, "latency": 0, "downloadThroughput": -1, "uploadThroughput": upload});
        self.devtools("Network.enable", json!({})).await;
        self.devtools("Network.emulateNetworkConditions", conditions).await;
    }

    /// Saves a screenshot under `target/tmp/pictures` for manual review.
    pub(crate) async fn screenshot(&self, name: &str) {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("pictures");
        fs::create_dir_all(&folder).unwrap();
        self.driver.screenshot(&folder.join(name.replace(' ', "-"))).await.unwrap();
    }

    /// Runs axe-core and returns each violation with its element and explanation.
    pub(crate) async fn accessibility_violations(&self) -> Vec<String> {
        if self.eval("return Boolean(globalThis.axe)").await.unwrap() == false {
            let axe = Path::new(env!("CARGO_TARGET_TMPDIR")).join("axe/axe.min.js");
            let source = fs::read_to_string(&axe).unwrap_or_else(|_absent| missing("axe-core"));
            self.eval(&source).await.unwrap();
        }
        let run = "const result = await axe.run(document, { resultTypes: ['violations'] });
            return result.violations.flatMap(fault => fault.nodes.map(node =>
                `${fault.id}: ${node.html.slice(0, 200)} ${node.failureSummary}`));";
        let faults = self.blocking_the_page(self.eval(run)).await.unwrap();
        serde_json::from_value(faults).unwrap()
    }

    /// Returns the errors logged to the browser console.
    pub(crate) async fn console_errors(&self) -> Vec<String> {
        let address = format!("{}/session/{}/se/log", self.url, self.driver.session_id());
        let response = reqwest::Client::new().post(address).json(&json!({"type": "browser"})).send().await.unwrap();
        let log: serde_json::Value = response.json().await.unwrap();
        let entries = log["value"].as_array().unwrap().iter();
        entries.filter(|entry| entry["level"] == "SEVERE").map(|entry| entry["message"].to_string()).collect()
    }

    async fn text(&self) -> String {
        match self.driver.find(By::Tag("body")).await {
            Ok(body) => body.text().await.unwrap_or_default(),
            Err(error) => error.to_string(),
        }
    }
}

/// Returns a JavaScript expression for the first button with this label that is visible, and has finished its last action.
fn button(label: &str) -> String {
    let is_meant = format!("it.checkVisibility() && it.ariaBusy !== 'true' && it.textContent === {}", json!(label));
    format!("[...document.querySelectorAll('button')].find(it => {is_meant})")
}

/// Returns the first of these programs that can read the tests' files. A snap has its own temporary directory.
fn unconfined(names: &[&str]) -> String {
    let found = names.iter().flat_map(|name| find_programs(name)).find(|path| !is_snap(Path::new(path)));
    found.unwrap_or_else(|| missing("Chromium or Chrome with chromedriver in PATH, and not as a snap"))
}

async fn session(driver_url: &str, flags: &[&str]) -> WebDriver {
    let polling = Polling::start();
    loop {
        match WebDriver::new(driver_url, capabilities(flags).unwrap()).await {
            Ok(driver) => return driver,
            Err(error) => {
                assert!(polling.has_time(), "failed to start the browser: {error}");
            }
        }
        polling.pause().await;
    }
}

fn capabilities(flags: &[&str]) -> WebDriverResult<ChromeCapabilities> {
    let mut wanted = DesiredCapabilities::chrome();
    let usual = [
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--window-size=1280,1600",
    ];
    for flag in usual.iter().chain(flags) {
        wanted.add_arg(flag)?;
    }
    wanted.set_binary(&unconfined(&BROWSERS))?;
    wanted.set("goog:loggingPrefs", json!({"browser": "ALL"}))?;
    Ok(wanted)
}
