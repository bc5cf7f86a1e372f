//! The dashboard as it is released: optimised for size, and split into modules that load on demand.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Write as _;

use grapevine_testbed::fleet::Fleet;
use reqwest::Method;

use crate::support::app::App;
use crate::support::browser::Browser;
use crate::ui::asset_paths;

/// Size budget for the first page load, in compressed bytes.
const FIRST_LOAD: usize = 400 * 1024;

#[tokio::test]
#[ignore = "needs the optimised dashboard; `make test-dashboard` runs it"]
async fn first_load_fits_size_budget() {
    let app = App::start().await;
    let page = app.request(Method::GET, "/ui/").send().await.unwrap().text().await.unwrap();
    let first = asset_paths(&page).into_iter().map(|name| name.trim_start_matches("./"));
    let first: BTreeSet<&str> = first.chain([""]).collect();
    let mut sum = 0;
    let mut report = "first page load: compressed and uncompressed bytes\n".to_owned();
    for name in first {
        let path = format!("/ui/{name}");
        let plain = app.request(Method::GET, &path).send().await.unwrap().bytes().await.unwrap();
        let sent = app.request(Method::GET, &path).header("accept-encoding", "gzip, br").send().await.unwrap();
        let sent = sent.bytes().await.unwrap();
        writeln!(report, "{:>9} {:>9}  {path}", sent.len(), plain.len()).unwrap();
        sum += sent.len();
    }
    writeln!(report, "{sum:>9} total (budget: {FIRST_LOAD})").unwrap();
    // Bypass output capture so that passing runs also show the report.
    std::io::stderr().write_all(report.as_bytes()).unwrap();
    assert!(sum <= FIRST_LOAD, "{report}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the optimised dashboard; `make test-dashboard` runs it"]
async fn every_view_loads_on_demand() {
    let fleet = Fleet::open(2, &[]);
    let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
    browser.wait_until_current().await;
    let fetched = async |module: &str| {
        let count =
            format!("return performance.getEntriesByType('resource').filter(it => /{module}/.test(it.name)).length");
        browser.eval(&count).await.unwrap().as_u64().unwrap()
    };
    assert_eq!(fetched("simulator").await, 0, "the simulator must load lazily");
    let before = fetched("wasm").await;
    browser.open_view("releases").await;
    browser.wait_for_text("releases", "No machine deploys").await;
    assert!(fetched("wasm").await - before <= 5, "Releases must load from at most five files");
    let views = browser.eval("return [...document.querySelectorAll('nav [href^=\"#\"]')].map(link => link.hash)").await;
    let views: Vec<String> = serde_json::from_value(views.unwrap()).unwrap();
    assert!(views.len() >= 7, "{views:?}");
    for view in views {
        browser.open_view(view.trim_start_matches('#')).await;
        browser.wait_until("return !document.querySelector('main').innerText.includes('Loading…')").await;
        browser.wait_for_count("[data-testid='not-fetched']", 0).await;
    }
    assert_eq!(fetched("simulator").await, 1);
    assert_eq!(fetched("split_").await, 3);
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the optimised dashboard; `make test-dashboard` runs it"]
async fn module_that_failed_to_load_can_be_retried() {
    let mut fleet = Fleet::open(2, &[]);
    let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
    browser.wait_until_current().await;
    fleet.server.kill();
    browser.wait_for_text("connection", "Disconnected").await;
    browser.open_view("time").await;
    browser.wait_for_text("not-fetched", "Failed to load this view").await;
    fleet.server.restart();
    browser.wait_until_current().await;
    browser.click_button("Try again").await;
    browser.wait_for_text("event-row", "started").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the optimised dashboard; `make test-dashboard` runs it"]
async fn deployed_name_loads_its_parser_and_opens_releases() {
    let fleet = Fleet::open(0, &[]);
    let target = tempfile::tempdir().unwrap();
    let _peer = fleet.peer("web-1", &["--deploy", &format!("alice/site={}", target.path().join("live").display())]);
    let file = fleet.upload("site", b"one").await;
    fleet.wait_for_rollout(&file, |delivery| delivery.done == 1).await;

    let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
    browser.wait_for_text("release-row", "No check on 1 of 1").await;
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}
