//! One click is one action, and a number field accepts only what it says.

use grapevine_testbed::fleet::Fleet;
use serde_json::{Value, json};
use shared::wire::event::PeerState;
use shared::wire::rest::PeerOut;

use crate::support::browser::Browser;

async fn count(fleet: &Fleet, state: PeerState) -> usize {
    fleet.get::<Vec<PeerOut>>("/peers").await.iter().filter(|peer| peer.state == state).count()
}

/// Returns a JavaScript expression for the visible field whose label begins with `label`.
fn field(label: &str) -> String {
    let is_meant = format!("it.checkVisibility() && it.textContent.startsWith({})", json!(label));
    format!("[...document.querySelectorAll('label')].find(it => {is_meant})?.control")
}

async fn type_into(browser: &Browser, label: &str, text: &str) {
    let script = format!(
        "const field = {};
         if (!field) return false;
         field.value = '{text}';
         for (const kind of ['input', 'change']) field.dispatchEvent(new Event(kind, {{ bubbles: true }}));
         return true",
        field(label)
    );
    browser.wait_until(&script).await;
}

async fn refuses_other_than_whole_numbers(browser: &Browser, label: &str, range: &str) {
    let is_invalid = format!("{}.ariaInvalid === 'true'", field(label));
    let explains = format!("{}.labels[0].innerText.includes('whole number from {range}')", field(label));
    for text in ["2.5", "-3", "", "99999"] {
        type_into(browser, label, "2").await;
        browser.wait_until(&format!("return !({is_invalid})")).await;
        type_into(browser, label, text).await;
        browser.wait_until(&format!("return {is_invalid} && {explains}")).await;
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn double_click_acts_once() {
        let fleet = Fleet::open(4, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "4 of 4 machines online").await;

        browser.double_click("Start a peer").await;
        assert_eq!(fleet.get::<Vec<PeerOut>>("/peers").await.len(), 5);
        browser.wait_for_text("headline", "5 of 5 machines online").await;
        for (label, state) in [("Kill", PeerState::Killed), ("Leave", PeerState::Left)] {
            browser.double_click(label).await;
            browser.wait_for_count("[data-testid='peer-row'] [aria-busy='true']", 0).await;
            assert_eq!(count(&fleet, state).await, 1, "{label}");
        }

        // A held Enter key repeats without counting its clicks.
        let repeat =
            "const button = document.querySelector(`[data-testid='peer-start']`); button.click(); button.click()";
        browser.eval(repeat).await.unwrap();
        browser.wait_for_text("headline", "4 of 6 machines online").await;

        browser.click("[data-testid='peer-row'][data-state='up'] input").await;
        browser.click("[data-testid='fault-form'] > summary").await;
        browser.double_click("Isolate").await;
        browser.wait_for_text("headline", "1 fault injected").await;
        assert_eq!(fleet.get::<Vec<Value>>("/faults").await.len(), 1);

        browser.open_view("lab").await;
        browser.double_click("Run").await;
        browser.find("[data-testid='lab-race'] tbody tr").await;
        assert_eq!(fleet.get::<Vec<PeerOut>>("/peers").await.len(), 6);
        assert_eq!(browser.console_errors().await, Vec::<String>::new(), "the server has refused a request");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn number_fields_say_what_they_accept_and_agree_with_the_run() {
        let fleet = Fleet::open(1, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_until_current().await;
        browser.click("[data-testid='peer-row'][data-state='up'] input").await;
        browser.click("[data-testid='fault-form'] > summary").await;
        refuses_other_than_whole_numbers(&browser, "Latency", "0 to 10000").await;
        browser.click_button("Slow down").await;
        browser.wait_for_text("notice", "Latency (ms) must be a whole number").await;
        assert_eq!(fleet.get::<Vec<Value>>("/faults").await.len(), 0);

        browser.open_view("lab").await;
        refuses_other_than_whole_numbers(&browser, "Producers", "1 to 8").await;
        browser.click_button("Run").await;
        browser.wait_for_text("notice", "Producers must be a whole number").await;
        for (label, text) in [("Producers", "1"), ("Items per producer", "100"), ("Work", "1000")] {
            type_into(&browser, label, text).await;
        }
        browser.click_button("Run").await;
        browser.click_button("Stop").await;
        browser.wait_for_text("lab-section", "The run was stopped").await;
        browser.reload().await;
        browser.wait_for_text("lab-section", "The run was stopped").await;
        browser.wait_until(&format!("return {}.value === '100'", field("Items per producer"))).await;

        browser.open_view("simulator").await;
        refuses_other_than_whole_numbers(&browser, "Peers", "2 to 2000").await;
        assert_eq!(browser.eval("return location.hash").await.unwrap(), "#simulator/one-sender/2/1");
        browser.eval("location.hash = '#simulator/chaos/32/1'").await.unwrap();
        browser.wait_until(&format!("return !{}", field("Peers"))).await;
        browser.wait_until("return /the seed chooses \\d+ peers/.test(document.body.innerText)").await;
    }
}
