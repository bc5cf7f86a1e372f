//! Grants, locks and the comparison of versions, as a colleague of the owner meets them.

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::{Polling, wait_for_content};
use serde_json::json;
use shared::wire::accounts::UserRole;

use super::directories::check_appearance;
use super::releases::{enter, sign_in};
use super::services::{Shop, confirm, navigate, wait_for_operation};
use crate::access::add_user_with_token;
use crate::support::browser::Browser;

/// A reason that has markup, and is too wide for a phone.
const REASON: &str = "<b>Checkout</b> is down: 3f786850e387550fdab836ed7e6dc881de23001b";

/// The user `alice` owns the service `shop`, and `bob` has a browser.
struct Team {
    fleet: Fleet,
    shop: Shop,
    alice: String,
    browser: Browser,
}

impl Team {
    /// The artifact `code` has the versions `one`, `two` and `three`. Bob has no grant yet.
    async fn start() -> Self {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet).await;
        shop.push("two", "code --wait 1m");
        shop.push("three", "code --wait 1m");

        let [alice, bob] = ["alice", "bob"].map(|user| add_user_with_token(fleet.server.dir(), user, UserRole::User));
        let browser = sign_in(&fleet, &bob).await;
        browser.wait_until_current().await;
        Self { fleet, shop, alice, browser }
    }

    fn as_admin(&self, arguments: &str) {
        self.shop.workspace.run(&format!("{arguments} --data-dir {}", self.fleet.server.dir().display()));
    }

    fn as_alice(&self, arguments: &str) {
        let output = self.shop.workspace.command(arguments).env("GRAPEVINE_TOKEN", &self.alice).output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
    }

    async fn operator_locks_restarts_and_rolls_back(&self) {
        let browser = &self.browser;
        browser.open_view("releases").await;
        browser.wait_for_text("releases", "No machine deploys a published name that you can see").await;
        self.as_admin("user grant bob operate alice/*");
        browser.wait_for_count("[data-testid='release-row']", 2).await;
        browser.click("[data-testid='service-row'] a").await;
        wait_for_buttons(browser, &["Restart…", "Lock…", "Roll back…"]).await;

        browser.click_button("Lock…").await;
        browser.wait_for_text("lock-form", "Lock alice/code, alice/env?").await;
        browser.wait_for_focus("#lock-reason").await;
        check_layout(browser, "teams-lock-form").await;
        enter(browser, "#lock-reason", &format!("{REASON}\n")).await;
        for name in ["code", "env"] {
            browser.wait_for_text("lock", &format!("alice/{name} is locked by bob: {REASON}")).await;
        }
        wait_for_buttons(browser, &["Restart…", "Unlock", "Roll back…"]).await;
        browser.wait_for_text("operation", "Rollout of alice/code v3: finished").await;
        check_layout(browser, "teams-service-locked").await;

        confirm(browser, "Restart").await;
        wait_for_operation(browser, &["Restart", "bob", "Succeeded"]).await;
        browser.open_view("releases").await;
        browser.wait_for_count("[data-testid='release-row'] [data-testid='lock']", 2).await;
        browser.wait_for_text("release-row", &format!("Locked by bob: {REASON}")).await;
        check_layout(browser, "teams-overview").await;

        navigate(browser, "#releases/alice/code").await;
        wait_for_buttons(browser, &["Unlock", "Roll back…"]).await;
        browser.wait_until("return /\\d+[sm] ago$/.test(document.querySelector('.release .lock').innerText)").await;
        browser.click("[data-roll-back='2']").await;
        browser.click_button("Roll back").await;
        wait_for_operation(browser, &["Rollback to v2, as v4", "bob", "Succeeded"]).await;
        browser.wait_for_count("[data-testid='diff']", 0).await;
        check_layout(browser, "teams-operator").await;
        browser.click_button("Unlock").await;
        wait_for_operation(browser, &["Unlock", "bob"]).await;
    }

    async fn operator_steers_a_rollout_and_reads_no_content(&self) {
        let browser = &self.browser;
        self.shop.workspace.write("code/page", "five");
        self.as_alice("policy code --soak 1h");
        self.as_alice("push code --detach");
        for label in ["Pause", "Resume"] {
            browser.click_button(label).await;
        }
        wait_for_buttons(browser, &["Lock…", "Pause", "Abort…", "Roll back…"]).await;
        browser.click_button("Abort…").await;
        browser.click_button("Abort the rollout").await;
        browser.wait_for_text("operation", "bob aborted it").await;
        wait_for_buttons(browser, &["Lock…", "Discard…", "Roll back…"]).await;

        let id = browser.eval("return (await (await fetch('../releases')).json())[0].id").await.unwrap();
        navigate(browser, &format!("#files/{}", id.as_str().unwrap())).await;
        browser.wait_for_text("versions", "v1").await;
        let offers =
            "[...document.querySelectorAll('[data-testid=file-page] button')].filter(it => it.checkVisibility())";
        let offers = browser.eval(&format!("return {offers}.map(it => it.innerText).join()")).await.unwrap();
        assert!(!offers.to_string().contains("Download"), "{offers}");

        navigate(browser, "#releases/alice/code").await;
        wait_for_buttons(browser, &["Lock…", "Discard…", "Roll back…"]).await;
    }

    async fn publisher_compares_and_downloads(&self) {
        let browser = &self.browser;
        self.as_admin("user grant bob publish alice/*");
        wait_for_buttons(browser, &["Lock…", "Download", "Publish…", "Retry…", "Discard…", "Roll back…", "Changes"])
            .await;
        browser.wait_for_text("diff", "+five").await;

        for (picker, version, title, lines) in [
            ("from", 1, "Changes from v1 to v5", ["-one", "+five"]),
            ("to", 3, "Changes from v1 to v3", ["-one", "+three"]),
            ("from", 4, "Changes from v4 to v3", ["-two", "+three"]),
        ] {
            browser.click(&format!("#compare-{picker} [value='{version}']")).await;
            browser
                .wait_until(&format!("return document.querySelector('#changes-title').innerText == '{title}'"))
                .await;
            for line in lines {
                browser.wait_for_text("diff", line).await;
            }
        }
        check_layout(browser, "teams-publisher").await;

        let downloads = self.shop.workspace.path("downloads");
        browser.devtools("Browser.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": downloads})).await;
        browser.click_button("Download").await;
        let polling = Polling::start();
        while !self.shop.workspace.read("downloads/code.tar").contains("two") {
            assert!(polling.has_time(), "the browser has not saved the latest version");
            polling.pause().await;
        }

        browser.click_button("Discard…").await;
        browser.click_button("Discard the candidate").await;
        browser.wait_for_text("operation", ": finished").await;
        self.as_alice("policy code --clear");
    }

    async fn lock_refuses_a_promotion_and_a_publication(&self) {
        let browser = &self.browser;
        let refusal = format!("alice/env is locked by bob: {REASON}");
        browser.click_button("Promote…").await;
        enter(browser, "#publish-name", "alice/env\n").await;
        browser.wait_for_text("publish", &refusal).await;
        check_layout(browser, "teams-refused").await;
        enter(browser, "#publish-name", "env\n").await;
        browser.wait_for_text("publish", "enter alice/env instead, or bob/env to create it").await;
        browser.click_button("Cancel").await;

        navigate(browser, "#releases/alice/env").await;
        browser.wait_for_text("lock", REASON).await;
        self.shop.workspace.write("env/page", "hotfix");
        let preview = async || {
            browser.click_button("Publish…").await;
            browser.select_file("[data-testid='publish-input-folder']", &self.shop.workspace.path("env")).await;
        };
        preview().await;
        browser.wait_for_text("publish", &refusal).await;
        browser.click_button("Cancel").await;

        browser.click_button("Unlock").await;
        browser.wait_for_count(".release .lock", 0).await;
        preview().await;
        browser.wait_for_text("publish", "Changes from alice/env v1").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("release-change", "bob · ").await;
        wait_for_content(&self.shop.workspace.path("web-2/env/page"), "hotfix").await;
    }

    async fn viewer_sees_a_lock_and_no_action(&self) {
        self.as_alice("lock code -m freeze");
        let browser =
            sign_in(&self.fleet, &add_user_with_token(self.fleet.server.dir(), "vic", UserRole::Viewer)).await;
        browser.click("[data-testid='service-row'] a").await;
        browser.wait_for_text("lock", "alice/code is locked by alice: freeze").await;
        browser.wait_for_text("service-change", "alice/code v4").await;
        wait_for_buttons(&browser, &[]).await;

        navigate(&browser, "#releases/alice/code").await;
        browser.wait_for_text("release-history", "v4").await;
        wait_for_buttons(&browser, &[]).await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    async fn revocation_empties_the_open_page(&self) {
        self.as_admin("user revoke bob publish alice/*");
        let browser = &self.browser;
        browser.wait_until("return document.body.innerText.includes('alice/env, or you cannot see it')").await;
        browser.wait_for_count(".release, [data-testid='release-row'], [data-testid='service-row']", 0).await;
    }
}

/// Waits until the page of an artifact or a service offers exactly these buttons, in any order and number.
async fn wait_for_buttons(browser: &Browser, labels: &[&str]) {
    let shown = "[...document.querySelectorAll('.release button')].filter(it => it.checkVisibility()).map(it => it.textContent)";
    let differences = format!("new Set({shown}).symmetricDifference(new Set({}))", json!(labels));
    browser.wait_until(&format!("return {differences}.size == 0")).await;
}

async fn check_layout(browser: &Browser, name: &str) {
    let metrics = json!({"width": 390, "height": 1600, "deviceScaleFactor": 1, "mobile": false});
    browser.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
    browser.screenshot(&format!("{name}-light-390.png")).await;
    check_appearance(browser, name).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn colleague_is_offered_exactly_what_the_grant_allows() {
        let team = Team::start().await;
        team.operator_locks_restarts_and_rolls_back().await;
        team.operator_steers_a_rollout_and_reads_no_content().await;
        team.publisher_compares_and_downloads().await;
        assert_eq!(team.browser.console_errors().await, Vec::<String>::new());

        team.lock_refuses_a_promotion_and_a_publication().await;
        let errors = team.browser.console_errors().await;
        assert!(errors.iter().all(|error| error.contains("status of 409")), "{errors:?}");

        team.viewer_sees_a_lock_and_no_action().await;
        team.revocation_empties_the_open_page().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dialog_refuses_a_name_that_means_two_artifacts() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("page", "old");
        workspace.run("push page --name ci/site");
        workspace.run("push page --name site --user ci");
        workspace.write("page", "new");

        let browser = Browser::open(&format!("{}/ui/#releases", fleet.url)).await;
        browser.wait_until_current().await;
        browser.click_button("Publish").await;
        enter(&browser, "#publish-name", "ci/site").await;
        browser.select_file("[data-testid='publish-input']", &workspace.path("page")).await;
        browser.wait_for_text("publish", "ci/site can mean two artifacts").await;
        browser.wait_for_text("publish", "for your own, enter alice/ci/site").await;
        enter(&browser, "#publish-name", "alice/ci/site\n").await;
        browser.wait_for_text("publish", "Changes from alice/ci/site v1").await;
    }
}
