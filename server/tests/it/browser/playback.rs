//! Playback of simulator runs and server recordings.

use std::io::Write as _;

use grapevine_testbed::fleet::Fleet;
use reqwest::Client;
use shared::sim::outcome::simulate;
use shared::sim::scenario::ScenarioName;

use crate::browser::file;
use crate::support::browser::Browser;

/// The replay digest that the tests in `shared` also check.
const CHURN_32_SEED_1: &str = include_str!("../../../../shared/tests/it/snapshots/churn-32-seed-1.digest");

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn simulator_runs_offline_and_matches_native_digest() {
        let mut fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_until_current().await;
        browser.open_view("simulator").await;
        browser.wait_for_text("now", "s").await;

        fleet.server.kill();
        browser.wait_for_text("stale", "ago").await;
        browser.eval("location.hash = '#simulator/churn/32/1'").await.unwrap();
        browser.wait_until("return document.querySelector(`[data-testid='scenario']`).value === 'churn'").await;
        browser.click_button("Run to end").await;
        let digest = CHURN_32_SEED_1.trim_end();
        browser.wait_for_text("outcome", &digest[..16]).await;
        assert_eq!(simulate(ScenarioName::Churn, 32, 1).unwrap().digest, digest);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn simulator_supports_fault_injection_and_rewind() {
        let fleet = Fleet::open(5, &[]);
        let browser = Browser::open_animated(&format!("{}/ui/#simulator/one-sender/20/1", fleet.url)).await;
        let seek = async |ms: u32| {
            let slider = "const slider = document.querySelector(`[data-testid='moment']`)";
            browser
                .eval(&format!("{slider}; slider.value = {ms}; slider.dispatchEvent(new Event('input'))"))
                .await
                .unwrap();
            browser.wait_until(&format!("{slider}; return slider.value == {ms}")).await;
        };
        browser.click_button("Pause").await;
        seek(12_000).await;
        browser.wait_for_text("peers-up", "20 of 20 up").await;
        browser.click_button("Partition into halves").await;
        browser.click_button("Publish a file").await;
        // Give the broadcast tree time to repair itself after the partition.
        seek(18_000).await;
        browser.wait_for_text("shown-way", "10 of 20 peers").await;
        browser.wait_for_text("shown-way", "Your file").await;
        browser.click_button("Heal the partition").await;
        browser.click_button("Ripple").await;
        browser.click_button("Map").await;
        browser.click_button("Kill 30 %").await;
        browser.wait_for_text("peers-up", "14 of 20 up").await;
        seek(12_100).await;
        browser.wait_for_text("peers-up", "20 of 20 up").await;
        seek(18_100).await;
        browser.wait_for_text("peers-up", "14 of 20 up").await;
        browser.click_button("Restart killed peers").await;
        browser.wait_for_text("peers-up", "20 of 20 up").await;

        let chosen = "[...document.querySelectorAll('button')].some(button => button.textContent === 'Publish here')";
        browser.click_canvas_until(chosen).await;
        browser.click_button("Publish here").await;
        browser.click_button("Slow down").await;
        browser.click_button("Freeze").await;
        browser.wait_for_text("peers-up", "19 of 20 up").await;
        browser.click_button("Heal the partition").await;
        browser.wait_for_text("peers-up", "20 of 20 up").await;
        browser.click_button("Kill").await;
        browser.wait_for_text("peers-up", "19 of 20 up").await;
        let share = "const share = [...document.querySelectorAll('.deeds label')].find(label => /Percentage/.test(label.textContent)).querySelector('input')";
        browser.eval(&format!("{share}; share.value = 20; share.dispatchEvent(new Event('input'))")).await.unwrap();
        browser.click_button("Drop 20 % of messages").await;
        browser.wait_for_text("sim-faults", "20% message loss").await;
        browser.click_button("Step").await;
        browser.wait_for_text("now", "18.1 s").await;
        browser.click_button("Stop dropping messages").await;
        browser.eval("const speed = document.querySelector('.transport select'); speed.value = 10000; speed.dispatchEvent(new Event('change'))").await.unwrap();
        browser.click_button("Play").await;
        browser.wait_for_text("outcome", "Delivered").await;
        browser.click_button("Play again").await;
        browser.wait_for_count("[data-testid='outcome']", 0).await;
        // A reset discards manual actions.
        browser.click_button("Reset").await;
        browser.wait_until("return !document.body.innerText.includes('Reset')").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn recording_replays_from_a_link_and_from_a_file() {
        let mut fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "5 of 5 machines online").await;
        let (song, name) = file("song", b"la la");
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.wait_for_text("file-way", "content: 5 of 5 machines").await;
        browser.click("[data-testid='peer-kill']").await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='killed']", 1).await;

        // The timeline stays live until the user rewinds.
        browser.open_view("time").await;
        browser.wait_for_text("past-events", "was killed").await;
        browser.wait_for_attribute("[data-testid='live']", "aria-current", "true").await;
        let to = async |browser: &Browser, end: &str| {
            let slider = "const slider = document.querySelector(`[data-testid='moment']`)";
            browser
                .wait_until(&format!(
                    "{slider}; slider.value = {end}; slider.dispatchEvent(new Event('input')); return true"
                ))
                .await;
        };
        to(&browser, "slider.max").await;
        browser.wait_for_text("past-events", "was killed").await;
        browser.wait_for_text("shown-way", &name).await;
        to(&browser, "0").await;
        browser
            .wait_until("return !document.querySelector(`[data-testid='past-events']`).textContent.includes('killed')")
            .await;
        browser.wait_for_attribute("[data-testid='live']", "aria-current", "false").await;
        to(&browser, "slider.max").await;
        browser.wait_for_text("past-events", "was killed").await;

        let link = browser.eval("return document.querySelector(`[data-testid='moment-link']`).href").await.unwrap();
        let another = Browser::open(link.as_str().unwrap()).await;
        another.wait_for_text("past-events", "was killed").await;
        let forgotten = Browser::open(&format!("{}/ui/#time/1000", fleet.url)).await;
        forgotten.wait_for_text("notice", "is outside the server's recording").await;

        let recording = Client::new().get(format!("{}/recording", fleet.url)).send().await.unwrap();
        let mut saved = tempfile::Builder::new().suffix(".json").tempfile().unwrap();
        saved.write_all(&recording.bytes().await.unwrap()).unwrap();
        let fresh = Browser::open(&format!("{}/ui/#time", fleet.url)).await;
        fresh.wait_until_current().await;
        fresh.find("[data-testid='recording']").await;
        fleet.server.kill();
        fresh.wait_for_text("stale", "ago").await;
        fresh.select_file("[data-testid='recording']", song.path()).await;
        fresh.wait_for_text("notice", "invalid recording").await;
        fresh.select_file("[data-testid='recording']", saved.path()).await;
        to(&fresh, "slider.max").await;
        fresh.wait_for_text("past-events", "was killed").await;
        let colours = "getComputedStyle(document.querySelector('.film canvas'))";
        fresh
            .wait_until(&format!(
                "const now = {colours}; return now.getPropertyValue('--news') !== now.getPropertyValue('--soft')"
            ))
            .await;

        // Events from before a server restart are kept.
        fleet.server.restart();
        browser.click("[data-testid='live']").await;
        browser.wait_for_text("past-events", "downloaded").await;
        let topic = "const topic = document.querySelector(`select[aria-label='Topic']`)";
        browser
            .eval(&format!("{topic}; topic.value = 'peer'; topic.dispatchEvent(new Event('change'))"))
            .await
            .unwrap();
        browser.wait_for_text("past-events", "was killed").await;
    }
}
