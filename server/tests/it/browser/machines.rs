//! The Machines view and the rollout table, with peers in separate processes.

use grapevine_testbed::fleet::{FailingHook, Fleet};
use grapevine_testbed::node::Node;
use serde_json::json;
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;

use crate::access::add_user_with_token;
use crate::support::browser::Browser;

const ROWS: &str = "table.machines tr[data-state]";

async fn open(fleet: &Fleet, fragment: &str) -> Browser {
    Browser::open(&format!("{}/ui/{fragment}", fleet.url)).await
}

async fn assert_accessible(browser: &Browser) {
    for (scheme, width) in [("dark", 360), ("light", 1440)] {
        browser.set_color_scheme(scheme).await;
        let metrics = json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false});
        browser.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new(), "{width} pixels wide");
        assert_eq!(browser.eval("return document.documentElement.scrollWidth > innerWidth").await.unwrap(), false);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_are_listed_filtered_and_forgotten() {
    let fleet = Fleet::open(0, &[]);
    let browser = open(&fleet, "#machines").await;
    browser.wait_for_text("add-machine", &format!("--peer {}", fleet.server.addr)).await;
    let mut peers = fleet.peers(3).await;
    browser.wait_for_count("table.machines tr[data-state='online']", 3).await;
    peers[2].kill();
    browser.wait_for_attribute(ROWS, "data-state", "offline").await;

    let search = browser.find(".fleet [type='search']").await;
    search.send_keys("WEB-02").await.unwrap();
    browser.wait_for_count(ROWS, 1).await;
    browser.click("table.machines a").await;
    browser.wait_for_text("machine-details", &peers[1].addr).await;
    assert!(!browser.find("#forget").await.is_displayed().await.unwrap(), "an online machine cannot be forgotten");
    browser.click(".fleet [href='#machines/state=offline']").await;
    browser.wait_for_text("machines", "No machines match").await;
    search.send_keys(thirtyfour::Key::Backspace).await.unwrap();
    browser.click("table.machines a").await;
    browser.wait_for_text("machine-details", &peers[2].addr).await;

    browser.click("#forget").await;
    browser.wait_for_focus("#forget-cancel").await;
    assert_accessible(&browser).await;
    browser.click("#forget-cancel").await;
    assert_eq!(fleet.machines().await.len(), 3);
    browser.click("#forget").await;
    browser.click_button("Forget machine").await;
    browser.wait_for_text("machines", "All 2").await;
    assert_eq!(fleet.machines().await.len(), 2);
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn rollout_lists_failures_first_and_follows_the_repair() {
        let (fleet, hook) = (Fleet::open(0, &[]), FailingHook::new("syntax error\n<img src=x> in line 3"));
        let _peers = [fleet.peer("app", &[]), fleet.peer("web", &hook.flags())];
        let file = fleet.upload("nginx.conf", b"broken").await;
        let browser = open(&fleet, "#machines").await;
        browser.wait_for_text("rollouts", "1 of 2 machines done, 1 failed").await;
        browser.click(".rollouts a").await;
        browser.wait_for_attribute("table.rollout tr[data-state]", "data-state", "failed").await;
        assert!(browser.find("table.rollout pre").await.text().await.unwrap().contains("<img src=x> in line 3"));
        assert_accessible(&browser).await;

        hook.repair();
        fleet.replace(&file, b"fixed").await;
        browser.wait_for_count("table.rollout tr[data-state='done']", 2).await;
        browser.open_view("machines").await;
        browser.wait_for_text("rollouts", "No incomplete deliveries").await;
        browser.click_button("All files").await;
        browser.wait_for_text("rollouts", "2 of 2 machines done").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rollout_progress_advances_during_a_transfer() {
        let fleet = Fleet::open(0, &[]);
        let _slow = fleet.peer("slow", &["--download-limit", "300000"]);
        let browser = open(&fleet, "").await;
        let content: Vec<u8> = (0..4_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let file = fleet.upload("model.bin", &content).await;
        browser.eval(&format!("location.hash = '#rollout/{}'", file.id)).await.unwrap();
        let first = browser.find("table.rollout progress").await.attr("value").await.unwrap().unwrap();
        browser.wait_until(&format!("return document.querySelector('table.rollout progress').value > {first}")).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn viewer_sees_every_rollout_but_no_actions() {
        let fleet = Fleet::open(1, &[]);
        fleet.peers(1).await[0].kill();
        fleet.wait_for_machine("web-01", MachineState::Offline).await;
        fleet.upload("release.tar", b"release").await;
        let token = add_user_with_token(fleet.server.dir(), "vera", UserRole::Viewer);
        let browser = Browser::open(&format!("{}/signin", fleet.url)).await;
        browser.find("input").await.send_keys(format!("{token}\n")).await.unwrap();
        browser.wait_for_text("identity", "vera (viewer)").await;
        for (view, action) in [("live", "peer-start"), ("live", "peer-kill"), ("lab", "lab-run")] {
            browser.open_view(view).await;
            assert!(
                !browser.find(&format!("[data-testid='{action}']")).await.is_displayed().await.unwrap(),
                "{action}"
            );
        }

        browser.open_view("machines").await;
        browser.click("table.machines [data-state='offline'] a").await;
        assert!(!browser.find("#forget").await.is_displayed().await.unwrap());
        browser.click(".rollouts a").await;
        browser.wait_for_text("rollout", "1 of 2 machines done, 1 offline").await;
        browser.click(".rollout-panel .curl summary").await;
        browser.wait_for_text("rollout", "Bearer $GRAPEVINE_TOKEN").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rejected_updates_are_shown_with_sender_and_reason() {
        let fleet = Fleet::cluster(0, &[]);
        let _peers = [fleet.peer("app", &[]), fleet.peer("web", &["--inject", "a:1,b:1"])];
        let browser = open(&fleet, "#machines").await;
        browser.wait_for_count("table.machines tr[data-state='online']", 2).await;
        browser.wait_for_text("machines", "2 updates rejected").await;
        // The machine with rejections is listed first.
        browser.click("table.machines a").await;
        browser.wait_for_text("machine-details", "2 updates, most recently from itself: the update is unsigned").await;
        assert_accessible(&browser).await;
        browser.screenshot("rejected-updates.png").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn cluster_shows_the_invitation_steps() {
        let fleet = Fleet::cluster(0, &[]);
        let browser = open(&fleet, "#live").await;
        browser.wait_for_text("link-help", "grapevine cluster invite").await;
        browser.click("header [href='#machines']").await;
        let steps = browser.wait_for_text("add-machine", "grapevine cluster join").await.text().await.unwrap();
        assert!(!steps.contains("--peer"), "{steps}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sign_in_keeps_a_deep_link_and_an_alarm_names_another_owners_rollout() {
        let fleet = Fleet::cluster(0, &[]);
        let hook = FailingHook::new("syntax error");
        let _peer = fleet.peer("web-1", &hook.flags());
        let file = fleet.upload("nginx.conf", b"broken").await;
        fleet.wait_for_rollout(&file, |rollout| rollout.counts.failed == 1).await;
        let token = add_user_with_token(fleet.server.dir(), "vera", UserRole::Viewer);
        let browser = Browser::open(&format!("{}/signin", fleet.url)).await;
        browser.eval("setTimeout(() => location.href = '/ui/#time')").await.unwrap();
        browser.wait_until("return location.href.endsWith('/signin#time') && document.readyState == 'complete'").await;
        browser.find("input").await.send_keys(format!("{token}\n")).await.unwrap();
        browser.wait_until("return location.href.endsWith('/ui/#time')").await;
        browser.wait_for_text("event-row", "nginx.conf v1 failed on web-1").await;

        browser.wait_until("return document.title == 'alice/nginx.conf needs attention · Time · Grapevine'").await;
        browser.click("[data-testid='problems-link']").await;
        browser.wait_for_text("problem", "alice/nginx.conf\nDelivery of v1: 0 of 1 machine done, 1 failed").await;
        browser.wait_for_attribute("[data-testid='problem'] a", "href", &format!("#rollout/{}", file.id)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn machines_show_their_labels_and_zones_and_are_found_by_them() {
        let fleet = Fleet::cluster(0, &[]);
        let start = |(name, labels, zone)| Node::peer(fleet.enrol(&["--label", labels]), name, &["--zone", zone]);
        let _peers = [("db-1", "role=db,env=prod", "ams"), ("web-1", "role=web,env=prod", "nyc")].map(start);
        let browser = open(&fleet, "#machines").await;
        browser.wait_for_count("table.machines th small", 2).await;
        assert_accessible(&browser).await;
        browser.screenshot("machine labels.png").await;
        browser.click("[aria-label='Zone'] option:last-of-type").await;
        browser.wait_for_count(ROWS, 1).await;
        browser.wait_until("return /web-1[^]*nyc/.test(document.querySelector('table.machines').innerText)").await;
        browser.click("[aria-label='Zone'] option").await;
        browser.find(".fleet [type='search']").await.send_keys("role=db").await.unwrap();
        browser.wait_for_count(ROWS, 1).await;
        browser
            .wait_until("return document.querySelector('table.machines th small').innerText == 'env=prod, role=db'")
            .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_that_no_machine_expects_is_not_incomplete() {
        let fleet = Fleet::open(0, &[]);
        fleet.upload("unwanted", b"x").await;
        let browser = open(&fleet, "#machines").await;
        browser.wait_for_text("rollouts", "No incomplete deliveries").await;
        browser.click_button("All files").await;
        browser.wait_for_text("rollouts", "unwanted").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn admin_acts_for_another_user_only_from_the_files_view() {
        let fleet = Fleet::open(0, &[]);
        fleet.upload("notes.txt", b"x").await;
        let token = add_user_with_token(fleet.server.dir(), "ann", UserRole::Admin);
        let browser = Browser::open(&format!("{}/signin", fleet.url)).await;
        browser.find("input").await.send_keys(format!("{token}\n")).await.unwrap();
        browser.wait_for_text("identity", "ann (admin)").await;
        browser.wait_for_count("header input", 0).await;
        browser.open_view("files").await;
        browser.switch_user("alice").await;
        browser.wait_for_text("file-row", "notes.txt").await;
        browser.wait_for_text("identity", "ann (admin), acting for alice").await;
        assert_accessible(&browser).await;
    }
}
