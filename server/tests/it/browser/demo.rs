//! The demonstration in a browser.

use std::collections::BTreeSet;

use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_testbed::wait::Polling;

use super::directories::check_appearance;
use crate::demo::{fetch, site, start};
use crate::support::browser::Browser;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn one_click_aborts_a_broken_release_and_the_other_machines_lose_no_request() {
        let (fleet, path) = start(5).await;
        let mut sites = Vec::new();
        for name in (1..=5).map(|number| format!("web-{number}")) {
            sites.push((site(&fleet, &name).await, name));
        }
        let browser = Browser::open(&format!("{}/", fleet.url)).await;
        browser.wait_for_text("map-release", "demo/site").await;
        browser.wait_for_count(".place:not([hidden]) [data-testid='demo'] a[href^='../demo/web-']", 5).await;
        let phone = serde_json::json!({"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": false});
        browser.devtools("Emulation.setDeviceMetricsOverride", phone).await;
        browser.wait_until("return document.querySelector('.demo').getBoundingClientRect().bottom < 370").await;
        check_appearance(&browser, "demo").await;

        let mut disturbed = BTreeSet::new();
        let visitors = async {
            let polling = Polling::start();
            while !fleet.get::<ReleaseOut>(&path).await.stages.is_some_and(|stages| stages.settled) {
                for (url, name) in &sites {
                    let page = fetch(url).await;
                    if fetch(&format!("{url}healthz")).await.is_none()
                        || !page.is_some_and(|it| it.contains("first release"))
                    {
                        disturbed.insert(name.clone());
                    }
                }
                assert!(polling.has_time(), "the rollout did not end");
                polling.pause().await;
            }
        };
        tokio::join!(browser.click_button("Push a broken release"), visitors);
        browser.wait_for_text("map-release", "aborted in stage 1 of 3").await;
        browser.wait_for_text("map-release", "The other four never ran it.").await;
        let reason = fleet.get::<ReleaseOut>(&path).await.stages.unwrap().reason.unwrap();
        assert!(disturbed.iter().all(|name| reason.starts_with(name)), "{disturbed:?}: {reason}");
        assert_eq!(disturbed.len(), 1);
        check_appearance(&browser, "demo-aborted").await;

        browser.click("[data-testid='map-release'] a.name").await;
        browser.wait_for_text("release-policy", "stages 1, 50%, 100%").await;

        browser.open_view("live").await;
        browser.click("[data-testid='ripple']").await;
        browser.click_button("Push a good release").await;
        browser.wait_until("return location.hash === '#live'").await;
        fleet.wait_for(&path, |release: &ReleaseOut| release.version == 2).await;
        for (url, _) in &sites {
            assert!(fetch(url).await.unwrap().contains("the good release of"));
        }

        // The service has one artifact, and therefore one page.
        browser.eval("location.hash = '#services/site'").await.unwrap();
        browser.wait_for_text("release-policy", "stages 1, 50%, 100%").await;
        browser.click_button("Restart…").await;
        browser.click_button("Restart").await;
        browser.wait_for_text("operation", "Restart: finished").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }
}
