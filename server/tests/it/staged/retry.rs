//! The stage of each machine, and the retry of an aborted candidate.

use std::collections::BTreeMap;

use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use reqwest::{Method, StatusCode};

use super::Web;
use crate::browser::directories::check_appearance;
use crate::support::browser::Browser;

fn stages(release: &ReleaseOut) -> BTreeMap<String, Option<usize>> {
    release.machines.iter().map(|machine| (machine.name.clone(), machine.stage)).collect()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn machines_have_their_trials_in_the_forecast_stages() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 5, "10s", "--stages 1,pause,3,pause,100%,pause --soak 0").await;
        let path = format!("/files/{}/release", web.file.id);
        let paused_with = async |healthy: u32| {
            let is_there = |it: &ReleaseOut| {
                let is_paused = it.stages.as_ref().is_some_and(|stages| stages.reason.is_some());
                is_paused && [it.count(ReleaseState::Healthy), it.count(ReleaseState::Ready)] == [healthy, 5 - healthy]
            };
            stages(&fleet.wait_for(&path, is_there).await)
        };
        web.push("good 2", " --detach", 0);
        let forecast = paused_with(1).await;
        let count = |stage| forecast.values().filter(|it| **it == Some(stage)).count();
        assert_eq!((forecast["web-1"], [1, 3, 5].map(count)), (Some(1), [1, 2, 2]));
        for healthy in [3, 5] {
            web.workspace.run("rollout resume site");
            assert_eq!(paused_with(healthy).await, forecast);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn tolerated_failure_stays_in_its_stage_while_the_soak_counts_down() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 3, SHORT_TIMEOUT, "--max-failures 1 --soak 50s").await;
        web.workspace.write("broken-web-1", "");
        web.push("good 2", " --detach", 0);
        let browser = Browser::open(&format!("{}/ui/#releases/alice/site", fleet.url)).await;
        browser.wait_for_text("stages", "1 machine: 1 soaking, 4").await;
        browser.wait_for_count("[aria-label='Stages'] > :first-child [data-cell]", 2).await;
        let title = "document.querySelector('[aria-label=Stages] strong').innerText";
        let shown = browser.eval(&format!("return {title}")).await.unwrap();
        browser.wait_until(&format!("return {title} != {shown}")).await;
        check_appearance(&browser, "releases-soak").await;
        browser.click("[aria-label='Stages'] > :first-child [aria-label='web-1: failed']").await;
        browser.wait_for_text("machine-details", "web-1").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn aborted_candidate_is_retried_only_under_a_policy() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, SHORT_TIMEOUT, "").await;
        web.workspace.run("policy site --soak 0");
        let retry = async || {
            fleet.request(Method::POST, &format!("/files/{}/retry", web.file.id)).send().await.unwrap().status()
        };
        assert_eq!(retry().await, StatusCode::CONFLICT);
        web.workspace.write("broken-web-1", "");
        web.push("good 2", " -m faster --wait 1m", 1);
        web.workspace.run("policy site --clear");
        assert_eq!(retry().await, StatusCode::CONFLICT);

        web.workspace.run("policy site --stages 1,pause --soak 0");
        std::fs::remove_file(web.workspace.path("broken-web-1")).unwrap();
        let browser = Browser::open(&format!("{}/ui/#releases/alice/site", fleet.url)).await;
        browser.click_button("Retry…").await;
        browser.wait_for_text("confirmation", "aborted candidate of alice/site").await;
        browser.click_button("Retry the rollout").await;
        browser.wait_for_text("operation", "paused in stage 2 of 3").await;
        browser.wait_for_text("release-change", "faster").await;
        assert_eq!(retry().await, StatusCode::CONFLICT);
        web.wait_for_pages(&["good 2", "good"]).await;
        browser.click_button("Resume").await;
        web.wait_for_pages(&["good 2"; 2]).await;
        browser.wait_for_text("operation", ": finished").await;
    }
}
