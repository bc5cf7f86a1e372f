//! The served manual: its search, copy buttons, themes and phone layout.

use grapevine_testbed::fleet::Fleet;
use serde_json::json;

use crate::support::browser::Browser;

async fn wait_for_title(browser: &Browser, title: &str) {
    let is_loaded = "document.readyState == 'complete'";
    browser
        .wait_until(&format!("return {is_loaded} && document.querySelector('h1').textContent == {}", json!(title)))
        .await;
}

async fn check_appearance(browser: &Browser, name: &str) {
    for (width, scheme) in [(1280, "light"), (375, "dark")] {
        let metrics = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        browser.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
        browser.set_color_scheme(scheme).await;
        browser.screenshot(&format!("manual-{name}-{scheme}.png")).await;

        assert_eq!(browser.accessibility_violations().await, [""; 0], "{name}");
        let overflow = "return document.documentElement.scrollWidth - document.documentElement.clientWidth";
        assert_eq!(browser.eval(overflow).await.unwrap(), 0, "{name} scrolls sideways at {width} px");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn search_for_rollback_reaches_its_guide_behind_a_prefix() {
    let fleet = Fleet::open(0, &["--base-path", "/vine"]);
    let origin = fleet.url.trim_end_matches("/vine");
    let browser = Browser::open(&format!("{origin}/vine/ui/")).await;
    browser.click("header a[href*='manual']").await;
    wait_for_title(&browser, "Grapevine manual").await;

    browser.find("input[type='search']").await.send_keys("rollback\n").await.unwrap();
    wait_for_title(&browser, "Search").await;
    check_appearance(&browser, "search").await;
    browser.click(".hits a").await;
    wait_for_title(&browser, "Roll back").await;
    assert_eq!(browser.eval("return location.pathname").await.unwrap(), "/vine/manual/guides/roll-back");
    check_appearance(&browser, "guide").await;

    let permission = json!({"permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]});
    browser.devtools("Browser.grantPermissions", permission).await;
    browser.click(".code button").await;
    browser.wait_until("return await navigator.clipboard.readText() == 'grapevine rollback shop'").await;

    browser.click("nav a[href$='reference/service-keys']").await;
    wait_for_title(&browser, "Keys of a service").await;
    check_appearance(&browser, "keys").await;

    browser.click("nav a[href$='start/uploads']").await;
    wait_for_title(&browser, "How an upload travels").await;
    assert_eq!(browser.eval("return document.querySelector('main img').naturalWidth > 0").await.unwrap(), true);
    check_appearance(&browser, "picture").await;

    // Tables and pictures have inline styles, and a link to the dashboard is written for the default port.
    for page in ["internals/benchmarks", "pictures/ripple.svg", "start/demo"] {
        browser.open_tab(&format!("{origin}/vine/manual/{page}")).await;
        assert_eq!(browser.console_errors().await, [""; 0], "{page}");
    }
    let link = browser.eval("return document.querySelector(`main a[href$='/ui/']`).href").await.unwrap();
    assert_eq!(link, format!("{origin}/vine/ui/"));
}
