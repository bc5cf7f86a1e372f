//! Follows the README from top to bottom, with its address, commands and names of controls.

use serde_json::json;

use super::directories::check_appearance;
use crate::manual::Readme;
use crate::support::browser::Browser;

const MAP: &str = "[data-testid='topology']";

/// Returns the words in bold between `start` and the end of its sentence.
fn controls<const N: usize>(readme: &Readme, start: &str) -> [String; N] {
    let text = readme.text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("the README does not say {start:?}"));
    let sentence = rest.split(['.', ':']).next().unwrap();
    sentence.split("**").skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>().try_into().unwrap()
}

async fn open_view(browser: &Browser, name: &str) {
    let link = format!("[...document.querySelectorAll('nav a')].find(it => it.innerText === {})", json!(name));
    browser.wait_until(&format!("{link}.click(); return {link}.ariaCurrent === 'page'")).await;
}

async fn wait_for_peers(browser: &Browser, state: &str, count: usize) {
    browser.wait_for_count(&format!("[data-testid='peer-row'][data-state='{state}']"), count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newcomer_follows_the_readme() {
    let readme = Readme::make_run();
    let (address, _) = readme.text.split_once("Open <").unwrap().1.split_once('>').unwrap();
    let browser = Browser::open(address).await;
    browser.wait_for_text("map-release", "Healthy on 5 of 5").await;
    browser.wait_for_attribute(MAP, "data-peers", "6").await;
    browser.wait_for_text("peer-row", "runs demo/site v1").await;

    let [push_broken] = controls(&readme, address);
    browser.click_button(&push_broken).await;
    browser.wait_for_text("map-machines", "failed on v1 · 4 healthy on v1").await;
    assert_eq!(browser.eval("return location.hash").await.unwrap(), "", "the first page must stay");

    readme.push();
    browser.wait_for_text("map-machines", "5 healthy on v2").await;
    browser.open_view("machines").await;
    let lines = "document.querySelector('table.machines').innerText.split('\\n')";
    browser.wait_until(&format!("return {lines}.filter(it => it.trim() === 'runs demo/site v2').length === 5")).await;

    // Live is opened after the upload, first by its link and then by loading the page.
    readme.upload();
    // An upload that the page hears of while it shows Live would replace the map with its ripple.
    let trace = "document.querySelector(`[data-testid='file-way']`).textContent";
    browser.wait_until(&format!("return /README.md v1.*after it was stored/s.test({trace})")).await;
    let [live] = controls(&readme, "Upload with curl.**");
    open_view(&browser, &live).await;
    for reloads in [false, true] {
        if reloads {
            browser.devtools("Page.navigate", json!({"url": address})).await;
        }
        browser.wait_for_text("map-release", "Healthy on 5 of 5").await;
        browser.wait_for_text("file-way", "README.md v1").await;
        browser.wait_for_text("file-way", "5 of 5 machines done").await;
    }

    let [live, start, leave, kill, rejoin] = controls(&readme, "Join and leave in the browser.**");
    open_view(&browser, &live).await;
    for (button, running) in [(&start, 6), (&leave, 5), (&kill, 4), (&rejoin, 5), (&rejoin, 6)] {
        browser.click_button(button).await;
        wait_for_peers(&browser, "up", running).await;
    }

    let _peers = readme.start_peers().await;
    wait_for_peers(&browser, "online", 3).await;
    browser.wait_for_attribute(MAP, "data-peers", "10").await;
    check_appearance(&browser, "readme").await;

    let [lab] = controls(&readme, "on real threads.");
    open_view(&browser, &lab).await;
    browser.click("[data-testid='lab-run']").await;
    browser.find("[data-testid='lab-race'] tbody tr").await;
    readme.run_lab();
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}
