//! The Live view with machines in separate processes.

use grapevine_testbed::fleet::{FailingHook, Fleet};
use shared::wire::fleet::MachineState;

use crate::support::browser::Browser;

const RIPPLE: &str = "[data-testid='ripple']";

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn upload_by_another_client_opens_its_ripple_and_inspector() {
        let (fleet, hook) = (Fleet::open(0, &[]), FailingHook::new("reload refused"));
        let _running = [fleet.peer("web-1", &[]), fleet.peer("db-1", &hook.flags())];
        let mut dead = fleet.peer("edge-1", &[]);
        for name in ["web-1", "db-1", "edge-1"] {
            fleet.wait_for_machine(name, MachineState::Online).await;
        }
        dead.kill();
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("legend", "offline").await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='online']", 2).await;

        let file = fleet.upload("app.conf", b"workers = 8").await;
        browser.wait_for_attribute(RIPPLE, "aria-current", "true").await;
        browser.wait_for_text("file-way", "1 of 3 machines done, 1 failed, 1 offline").await;
        for expected in ["db-1", "edge-1"] {
            browser.wait_for_text("upload-inspector", expected).await;
        }
        browser.wait_for_text("legend", "failed").await;
        browser.find(&format!("[data-testid='upload-inspector'] a[href='#files/{}']", file.id)).await;
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn selected_machine_has_no_fault_controls_and_keeps_the_map() {
        let fleet = Fleet::open(0, &[]);
        let _machine = fleet.peer("web-1", &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.find("[aria-label='Select web-1']").await;
        browser.eval("document.querySelector(`[aria-label='Select web-1']`).click()").await.unwrap();
        browser.wait_for_text("inspector", "online").await;
        browser.find("[data-testid='faults'][hidden]").await;

        fleet.upload("app.conf", b"workers = 8").await;
        browser.wait_for_text("file-way", "1 of 1 machine done").await;
        assert_eq!(browser.eval("return location.hash").await.unwrap(), "");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn finished_upload_leaves_the_tray_and_an_incomplete_one_stays() {
        let fleet = Fleet::open(0, &[]);
        let mut peers = fleet.peers(1).await;
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_until_current().await;
        let (first, _) = crate::browser::file("first", b"one");
        browser.select_file("[data-testid='upload-input']", first.path()).await;
        browser.wait_for_text("upload-totals", "1 complete").await;

        peers[0].kill();
        let (second, name) = crate::browser::file("second", b"two");
        browser.select_file("[data-testid='upload-input']", second.path()).await;
        browser.wait_for_text("upload-totals", "1 not on all machines").await;
        browser.wait_for_count("[data-testid='upload-item']", 1).await;
        browser.wait_for_text("upload-item", &name).await;

        peers[0].restart();
        browser.wait_for_count("[data-testid='upload-item']", 0).await;
    }
}
