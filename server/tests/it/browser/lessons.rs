//! Lessons, the header and replay on a server whose machines are separate processes.

use grapevine_testbed::fleet::Fleet;

use crate::support::browser::Browser;

const LESSON: &str = "[data-testid='lesson']";

pub(super) async fn choose(browser: &Browser, lesson: &str) {
    let script = format!(
        "const menu = document.querySelector('.lessons select');
         if (!menu) return false;
         menu.value = [...menu.options].find(option => option.text.startsWith('{lesson}')).value;
         return menu.dispatchEvent(new Event('change'))"
    );
    browser.wait_until(&script).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn killed_process_advances_the_lesson_raises_an_alarm_and_is_replayed() {
        let fleet = Fleet::open(0, &[]);
        let mut victim = fleet.peer("web-1", &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "1 of 1").await;
        browser.click("[data-testid='learn']").await;
        choose(&browser, "Kill the first-hop peer").await;
        browser.wait_for_text("lesson", "First upload a file").await;
        fleet.upload("first.conf", b"v1").await;
        browser.wait_for_text("file-way", "content: 1 of 1").await;
        // Had it started earlier, it might have passed the update on, and the victim would be on the second ring.
        let _survivor = fleet.peer("web-2", &[]);
        browser.wait_for_text("file-way", "2 of 2 machines done").await;
        browser.wait_for_text("lesson", "kill -9").await;

        victim.kill();
        browser.wait_for_attribute(LESSON, "data-done", "1").await;
        browser.wait_for_text("headline", "web-1 is offline · 1 of 2 machines online").await;
        browser.wait_for_attribute("[data-testid='problems-link']", "href", "#problems").await;
        fleet.upload("app.conf", b"v1").await;
        browser.wait_for_attribute(LESSON, "data-done", "2").await;
        browser.wait_for_text("file-way", "1 of 2 machines done, 1 offline").await;
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());

        victim.restart();
        browser.wait_for_text("lesson-done", "Lesson complete").await;
        browser.open_view("time").await;
        browser.wait_for_text("past-events", "machine web-1 is offline").await;
        browser.wait_for_text("shown-way", "2 of 2 machines done").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unlinked_server_shows_how_to_link_and_offers_local_peers() {
        let fleet = Fleet::open(0, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "Not linked to any machines").await;
        browser.wait_for_text("link-help", "grapevine peer --peer 127.0.0.1:").await;
        browser.click("[data-testid='learn']").await;
        choose(&browser, "Partition and heal").await;
        browser.click_button("Start 2 local peers").await;
        browser.wait_for_text("headline", "2 of 2 machines online").await;
        browser.wait_for_count(".lesson-offer, .link-help", 0).await;
    }
}
