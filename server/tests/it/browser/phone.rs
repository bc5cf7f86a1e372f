//! The layout on a phone.

use grapevine_testbed::fleet::Fleet;
use serde_json::json;

use crate::support::browser::Browser;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn navigation_shows_whole_words_and_the_chart_ends_above_the_filters() {
        let fleet = Fleet::open(2, &[]);
        fleet.upload("notes", b"hello").await;
        let browser = Browser::open(&format!("{}/ui/#time", fleet.url)).await;
        browser.wait_for_text("shown-way", "after it was stored").await;

        let cut_words =
            "return [...document.querySelectorAll('nav :is(a, button)')].filter(it => it.checkVisibility()).filter(it => {
        const box = it.getBoundingClientRect();
        return box.left < 0 || box.right > innerWidth || box.bottom > innerHeight || it.scrollWidth > it.clientWidth;
    }).map(it => it.innerText)";
        let is_clear = "const box = selector => document.querySelector(selector).getBoundingClientRect();
        return box('.past .lane-stages').bottom <= box('.past .side').top";
        for width in [320, 360, 412] {
            let metrics = json!({"width": width, "height": 740, "deviceScaleFactor": 1, "mobile": false});
            browser.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
            assert_eq!(browser.eval(cut_words).await.unwrap(), json!([]), "{width} pixels wide");
            assert_eq!(browser.eval(is_clear).await.unwrap(), true, "{width} pixels wide");
        }
    }
}
