//! The server says who is signed in, whatever the history and the other tabs do.

use grapevine_testbed::fleet::Fleet;
use shared::wire::accounts::UserRole;

use super::releases::sign_in;
use crate::access::add_user_with_token;
use crate::support::browser::Browser;

const SIGN_OUT: &str = "header a[href='../signout']";

async fn wait_for_sign_in_page(browser: &Browser) {
    browser.wait_until("return location.pathname === '/signin' && !document.body.innerText.includes('plan.txt')").await;
}

async fn enter_token(browser: &Browser, token: &str) {
    browser.find("input[name='token']").await.send_keys(format!("{token}\n")).await.unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn back_and_a_second_tab_follow_the_session() {
        let fleet = Fleet::open(0, &[]);
        fleet.upload("plan.txt", b"secret").await;
        let alice = add_user_with_token(fleet.server.dir(), "alice", UserRole::Admin);
        let bob = add_user_with_token(fleet.server.dir(), "bob", UserRole::Admin);
        let browser = sign_in(&fleet, &alice).await;
        browser.wait_until_current().await;

        browser.back().await;
        wait_for_sign_in_page(&browser).await;
        browser.reload().await;
        browser.forward().await;
        browser.wait_until_current().await;
        browser.reload().await;
        browser.find(SIGN_OUT).await;

        browser.open_view("files").await;
        browser.wait_for_text("file-row", "plan.txt").await;
        let first = browser.open_tab(&format!("{}/ui/#files", fleet.url)).await;
        browser.wait_for_text("file-row", "plan.txt").await;
        browser.click(SIGN_OUT).await;
        wait_for_sign_in_page(&browser).await;
        browser.back().await;
        wait_for_sign_in_page(&browser).await;

        let second = browser.switch_tab(first).await;
        wait_for_sign_in_page(&browser).await;
        enter_token(&browser, &alice).await;
        browser.wait_for_text("file-row", "plan.txt").await;

        // All tabs share the session, so the first one must not go on as Alice.
        let first = browser.switch_tab(second).await;
        enter_token(&browser, &bob).await;
        browser.wait_for_text("identity", "bob (admin)").await;
        browser.switch_tab(first).await;
        browser.wait_until("return document.body.innerText.includes('bob has no files yet')").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn monitor_learns_that_its_role_is_the_cause_and_the_api_page_takes_its_token() {
        let fleet = Fleet::open(0, &[]);
        let token = add_user_with_token(fleet.server.dir(), "prometheus", UserRole::Monitor);
        let browser = sign_in(&fleet, &token).await;
        browser.wait_until("return /prometheus.*role monitor/s.test(document.body.innerText)").await;
        browser.click("a[href='../signout']").await;
        wait_for_sign_in_page(&browser).await;

        browser.open_tab(&format!("{}/docs/", fleet.url)).await;
        browser.click("button.authorize").await;
        browser.find("#auth-bearer-value").await.send_keys(format!("{token}\n")).await.unwrap();
        browser.click("button.btn-done").await;
        let operation = ".opblock:has([data-path='/me'])";
        for control in [".opblock-summary-control", ".try-out__btn", ".execute"] {
            browser.click(&format!("{operation} {control}")).await;
        }
        let response = format!("document.querySelector(`{operation} .live-responses-table`)?.innerText");
        browser.wait_until(&format!("return Boolean({response}?.includes('prometheus'))")).await;
    }
}
