//! The dashboard of a server that runs with `--no-experiments`.

use grapevine_testbed::fleet::Fleet;
use shared::wire::fleet::MachineState;

use crate::support::browser::Browser;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn experiments_are_hidden_and_conditions_link_to_their_remedy() {
        let fleet = Fleet::cluster_allowing_unsigned(1, &["--no-experiments"]);
        let mut peers = fleet.peers(2).await;
        peers[0].kill();
        fleet.wait_for_machine("web-01", MachineState::Offline).await;
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "web-01 is offline").await;
        let are_hidden = "const controls = [...document.querySelectorAll('.experiment')];
                      return controls.length > 0 && controls.every(control => !control.checkVisibility())";
        browser.eval("location.hash = '#lab'").await.unwrap();
        browser.wait_until("return document.body.innerText.includes('This server has disabled experiments')").await;
        browser.wait_until(are_hidden).await;
        browser.open_view("live").await;
        browser.wait_until(are_hidden).await;
        browser.screenshot("no-experiments").await;
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());

        browser.click("[data-testid='problems-link']").await;
        browser.wait_for_text("problem", "1 machine offline\nweb-01").await;
        crate::browser::directories::check_appearance(&browser, "problems-conditions").await;
        browser.click("[data-testid='problem'] a[href*='troubleshooting']").await;
        browser.wait_until("return document.querySelector('h3:target')?.textContent == 'signatures_optional'").await;
        browser.screenshot("troubleshooting").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }
}
