//! The Live view with the lessons open, on screens of the usual sizes.

use grapevine_testbed::fleet::Fleet;
use serde_json::json;
use shared::wire::accounts::UserRole;

use super::lessons::choose;
use super::releases::sign_in;
use crate::access::add_user_with_token;
use crate::support::browser::Browser;

const LESSON: &str = "[data-testid='lesson']";

/// Returns what is wrong with the layout.
const FAULTS: &str = "
    await new Promise(resume => requestAnimationFrame(() => requestAnimationFrame(resume)));
    const box = selector => document.querySelector(selector).getBoundingClientRect();
    const [map, trace, lacking, lessons] =
        ['.picture canvas', `[data-testid='file-way']`, '.unfinished', '.lessons'].map(box);
    const headline = document.querySelector('h1');
    const isLaptop = innerWidth >= 1280;
    return Object.entries({
        'the map is small': map.width < Math.min(innerWidth - 150, 640) || map.height < 380,
        'the lessons cover the map': isLaptop && lessons.left < map.right,
        'the headline is cut off': headline.scrollWidth > headline.clientWidth,
        'the machines are not beside the trace': isLaptop && (lacking.top >= trace.bottom || lacking.bottom <= trace.top),
        'the machines are below the screen': isLaptop && lacking.bottom > innerHeight,
        'the page scrolls sideways': document.documentElement.scrollWidth > innerWidth,
    }).filter(([, applies]) => applies).map(([fault]) => fault)";

/// Opens each lesson, and checks that its current step names only controls that are on the page.
async fn check_named_controls(browser: &Browser) {
    let absent = "
        await new Promise(resume => setTimeout(resume, 50));
        const step = document.querySelector(`.lessons [data-state='now']`)?.textContent ?? '';
        const controls = [...document.querySelectorAll('main :is(a, button)')].filter(it => it.checkVisibility());
        return [...step.matchAll(/Press (\\w+)/g)].map(it => it[1]).filter(name => !controls.some(it => it.innerText === name))";
    for lesson in ["Updates spread by gossip", "Kill the first-hop peer", "Partition and heal"] {
        choose(browser, lesson).await;
        assert_eq!(browser.eval(absent).await, Ok(json!([])), "{lesson}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn map_keeps_its_room_beside_the_lessons() {
        let fleet = Fleet::open(4, &[]);
        let mut dead = fleet.peer("frankfurt-application-server-02", &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "5 of 5 machines online").await;
        dead.kill();
        browser.click("[data-testid='learn']").await;
        browser.wait_for_attribute(LESSON, "data-done", "0").await;
        fleet.upload("app.conf", b"workers = 8").await;
        browser.wait_for_text("file-way", "4 of 5 machines done, 1 offline").await;
        browser.wait_for_text("upload-inspector", "frankfurt").await;

        for (width, height) in [(390, 844), (1024, 768), (1280, 800), (1366, 768), (1920, 1080)] {
            browser.resize(width, height).await;
            browser.eval("scrollTo(0, 0)").await.unwrap();
            assert_eq!(browser.eval(FAULTS).await, Ok(json!([])), "{width} pixels wide");
        }
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());

        browser.wait_for_attribute(LESSON, "data-done", "1").await;
        browser.reload().await;
        browser.wait_for_attribute(LESSON, "data-done", "1").await;
        dead.restart();
        browser.wait_for_text("lesson-done", "Lesson complete").await;
        browser
            .wait_until("return [...document.querySelectorAll('.steps li')].every(it => it.checkVisibility())")
            .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lessons_name_no_absent_button() {
        let fleet = Fleet::open(2, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "2 of 2 machines online").await;
        browser.click("[data-testid='learn']").await;
        check_named_controls(&browser).await;
        fleet.upload("app.conf", b"workers = 8").await;
        browser.wait_for_text("file-way", "2 of 2 machines done").await;
        check_named_controls(&browser).await;

        let browser = sign_in(&fleet, &add_user_with_token(fleet.server.dir(), "alice", UserRole::User)).await;
        browser.wait_for_text("file-way", "app.conf").await;
        browser.click("[data-testid='learn']").await;
        check_named_controls(&browser).await;
        browser.wait_until("return document.querySelector('.lessons').innerText.includes('role admin')").await;
    }
}
