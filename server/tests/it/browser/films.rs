//! Playback of simulator runs and server recordings.

use std::io::Write as _;

use reqwest::Client;
use shared::sim::outcome::simulate;
use shared::sim::scenario::Name;

use crate::browser::{file, serve};
use crate::support::browser::Browser;
use crate::support::ports::free_ports;

/// The replay digest that the tests in `shared` also check.
const CHURN_32_SEED_1: &str = include_str!("../../../../shared/tests/it/snapshots/churn-32-seed-1.digest");

#[tokio::test(flavor = "multi_thread")]
async fn simulator_runs_offline_and_matches_native_digest() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
    browser.sees("connection", "Connected").await;
    let fetched =
        "return performance.getEntriesByType('resource').filter(entry => /simulator/.test(entry.name)).length";
    assert_eq!(browser.runs(fetched).await.unwrap(), 0, "the simulator must load lazily");
    browser.goes_to("simulator").await;
    browser.sees("now", "s").await;
    assert_eq!(browser.runs(fetched).await.unwrap(), 1);

    drop(server);
    browser.sees("stale", "ago").await;
    browser.runs("location.hash = '#simulator/churn/32/1'").await.unwrap();
    browser.is_so("return document.querySelector(`[data-testid='scenario']`).value === 'churn'").await;
    browser.presses("Run it to its end").await;
    let digest = CHURN_32_SEED_1.trim_end();
    browser.sees("outcome", &digest[..16]).await;
    assert_eq!(simulate(Name::Churn, 32, 1).unwrap().digest, digest);
}

#[tokio::test(flavor = "multi_thread")]
async fn simulator_supports_fault_injection_and_rewind() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/#simulator/one-sender/20/1")).await;
    let seek = async |ms: u32| {
        let slider = "const slider = document.querySelector(`[data-testid='moment']`)";
        browser
            .runs(&format!("{slider}; slider.value = {ms}; slider.dispatchEvent(new Event('input'))"))
            .await
            .unwrap();
        browser.is_so(&format!("{slider}; return slider.value == {ms}")).await;
    };
    browser.presses("Pause").await;
    seek(12_000).await;
    browser.sees("peers-up", "20 of 20 up").await;
    browser.presses("Partition into halves").await;
    browser.presses("Publish a file").await;
    // Give the broadcast tree time to repair itself after the partition.
    seek(18_000).await;
    browser.sees("shown-way", "10 of 20 peers").await;
    browser.sees("shown-way", "Your file").await;
    browser.presses("Heal the partition").await;
    browser.presses("Ripple").await;
    browser.presses("Map").await;
    browser.presses("Kill 30 %").await;
    browser.sees("peers-up", "14 of 20 up").await;
    seek(12_100).await;
    browser.sees("peers-up", "20 of 20 up").await;
    seek(18_100).await;
    browser.sees("peers-up", "14 of 20 up").await;
    browser.presses("Restart all that were killed").await;
    browser.sees("peers-up", "20 of 20 up").await;

    let chosen = "[...document.querySelectorAll('button')].some(button => button.textContent === 'Publish here')";
    browser.points_at(chosen).await;
    browser.presses("Publish here").await;
    browser.presses("Slow down").await;
    browser.presses("Freeze").await;
    browser.sees("peers-up", "19 of 20 up").await;
    browser.presses("Heal the partition").await;
    browser.sees("peers-up", "20 of 20 up").await;
    browser.presses("Kill").await;
    browser.sees("peers-up", "19 of 20 up").await;
    let share = "const share = [...document.querySelectorAll('.deeds label')].find(label => /Share/.test(label.textContent)).querySelector('input')";
    browser.runs(&format!("{share}; share.value = 20; share.dispatchEvent(new Event('change'))")).await.unwrap();
    browser.presses("Lose 20 % of the messages").await;
    browser.sees("sim-faults", "20 % of all messages lost").await;
    browser.presses("Step").await;
    browser.sees("now", "18.1 s").await;
    browser.presses("Lose no messages").await;
    browser.runs("const speed = document.querySelector('.transport select'); speed.value = 10000; speed.dispatchEvent(new Event('change'))").await.unwrap();
    browser.presses("Play").await;
    browser.sees("outcome", "Delivered").await;
    browser.presses("Play again").await;
    browser.counts("[data-testid='outcome']", 0).await;
    // A reset discards manual actions.
    browser.presses("Begin anew").await;
    browser.is_so("return !document.body.innerText.includes('Begin anew')").await;
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn recording_replays_from_a_link_and_from_a_file() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
    browser.sees("headline", "5 of 5 peers up").await;
    let (song, name) = file("song", b"la la");
    browser.chooses("[data-testid='upload-input']", song.path()).await;
    browser.sees("file-way", "bytes: 5 of 5 peers").await;
    browser.clicks("[data-testid='peer-kill']").await;
    browser.counts("[data-testid='peer-row'][data-state='killed']", 1).await;

    // The timeline stays live until the user rewinds.
    browser.goes_to("time").await;
    browser.sees("past-events", "was killed").await;
    browser.has("[data-testid='live']", "aria-current", "true").await;
    let to = async |browser: &Browser, end: &str| {
        let slider = "const slider = document.querySelector(`[data-testid='moment']`)";
        browser
            .is_so(&format!("{slider}; slider.value = {end}; slider.dispatchEvent(new Event('input')); return true"))
            .await;
    };
    to(&browser, "slider.max").await;
    browser.sees("past-events", "was killed").await;
    browser.sees("shown-way", &name).await;
    to(&browser, "0").await;
    browser.is_so("return !document.querySelector(`[data-testid='past-events']`).textContent.includes('killed')").await;
    browser.has("[data-testid='live']", "aria-current", "false").await;
    to(&browser, "slider.max").await;
    browser.sees("past-events", "was killed").await;

    let link = browser.runs("return document.querySelector(`[data-testid='moment-link']`).href").await.unwrap();
    let another = Browser::open(link.as_str().unwrap()).await;
    another.sees("past-events", "was killed").await;
    let forgotten = Browser::open(&format!("http://127.0.0.1:{port}/ui/#time/1000")).await;
    forgotten.sees("notice", "isn't among what the server has recorded").await;

    let recording = Client::new().get(format!("http://127.0.0.1:{port}/recording")).send().await.unwrap();
    let mut saved = tempfile::Builder::new().suffix(".json").tempfile().unwrap();
    saved.write_all(&recording.bytes().await.unwrap()).unwrap();
    let fresh = Browser::open(&format!("http://127.0.0.1:{port}/ui/#time")).await;
    fresh.finds("[data-testid='recording']").await;
    drop(server);
    fresh.sees("stale", "ago").await;
    fresh.chooses("[data-testid='recording']", song.path()).await;
    fresh.sees("notice", "this isn't a recording").await;
    fresh.chooses("[data-testid='recording']", saved.path()).await;
    to(&fresh, "slider.max").await;
    fresh.sees("past-events", "was killed").await;
    let colours = "getComputedStyle(document.querySelector('.film canvas'))";
    fresh
        .is_so(&format!(
            "const now = {colours}; return now.getPropertyValue('--news') !== now.getPropertyValue('--soft')"
        ))
        .await;

    // Events from before a server restart are kept.
    let _server = serve(port, dir.path());
    browser.clicks("[data-testid='live']").await;
    browser.sees("past-events", "holds").await;
    let topic = "const topic = document.querySelector(`select[aria-label='Topic']`)";
    browser.runs(&format!("{topic}; topic.value = 'peer'; topic.dispatchEvent(new Event('change'))")).await.unwrap();
    browser.sees("past-events", "was killed").await;
}
