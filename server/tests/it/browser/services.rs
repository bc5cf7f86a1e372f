//! The page of a service, drains, and the three facts in the other views.

use std::fs;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::hooks::Hooks;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::timers_divided_by;
use grapevine_testbed::wait::wait_for_content;
use serde_json::json;
use shared::wire::accounts::UserRole;

use super::directories::check_appearance;
use super::releases::sign_in;
use crate::access::add_user_with_token;
use crate::support::browser::Browser;

const HEALTHY: &str = "✓ Healthy on 2 of 2 machines";
/// A message that has markup, and is too wide for a phone.
const MESSAGE: &str = "<b>3f786850e387550fdab836ed7e6dc881de23001b</b>";
const BUTTONS: &str =
    "[...document.querySelectorAll('main button')].filter(it => it.checkVisibility()).map(it => it.innerText).join()";

/// The machines `web-2` and `web-10`, whose service `shop` has the names `code` and `env`.
pub(super) struct Shop {
    pub(super) workspace: Workspace,
    hooks: Hooks,
    pub(super) machines: Vec<Node>,
}

impl Shop {
    async fn declare(fleet: &Fleet) -> Self {
        let workspace = Workspace::new(fleet);
        let hooks = Hooks::install(&workspace);
        let mut machines = Vec::new();
        for machine in ["web-2", "web-10"] {
            let command = |step| format!("{step} = {}\n", json!(hooks.command(step, machine)));
            let commands = ["reload", "health", "drain", "undrain"].map(command).concat();
            let deploy = |name| format!("alice/{name}={}", workspace.path(machine).join(name).display());
            let names = json!(["code", "env"].map(deploy));
            let keys = "name = 'shop'\npolicy = { soak = '0s' }";

            let file = format!("{machine}.toml");
            workspace.write(&file, format!("[[peer.service]]\n{keys}\ndeploy = {names}\n{commands}"));
            let machine = fleet.new_machine(machine).variables([timers_divided_by(4)]);
            machines.push(machine.config(&workspace.path(&file)).start().await);
        }
        Self { workspace, hooks, machines }
    }

    pub(super) async fn start(fleet: &Fleet) -> Self {
        let shop = Self::declare(fleet).await;
        shop.push("one", "code --detach");
        shop.push("one", "env --wait 1m");
        shop
    }

    pub(super) fn push(&self, page: &str, arguments: &str) {
        self.workspace.write("code/page", page);
        self.workspace.write("env/page", page);
        self.workspace.run(&format!("push {arguments}"));
    }
}

pub(super) async fn confirm(browser: &Browser, label: &str) {
    browser.click_button(&format!("{label}…")).await;
    browser.click_button(label).await;
}

pub(super) async fn navigate(browser: &Browser, fragment: &str) {
    browser.eval(&format!("location.hash = '{fragment}'")).await.unwrap();
}

/// Waits for a row of the operations that has all these `cells`.
pub(super) async fn wait_for_operation(browser: &Browser, cells: &[&str]) {
    let rows = "[...document.querySelectorAll('[data-testid=operations] tr')]";
    let has_cell = "text => [...row.cells].some(cell => cell.textContent == text)";
    browser.wait_until(&format!("return {rows}.some(row => {}.every({has_cell}))", json!(cells))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn service_is_started_restarted_and_rolled_back_as_a_set() {
    let fleet = Fleet::cluster(0, &[]);
    let shop = Shop::declare(&fleet).await;
    let browser = Browser::open(&format!("{}/ui/#releases", fleet.url)).await;
    browser.wait_for_text("service-row", "Healthy on 0 of 2; 2 not started").await;
    shop.push("one", "code --detach");
    browser.wait_for_text("release-row", "2 not started; it lacks alice/env").await;
    browser.wait_for_attribute("table.releases .fleet-cells", "aria-label", "2 not started").await;
    check_appearance(&browser, "service-unstarted").await;

    browser.click("[data-testid='service-row'] a").await;
    browser.wait_for_focus("#service-title").await;
    shop.push("one", "env --wait 1m");
    shop.push("two", &format!("code --with env=env -m {MESSAGE} --wait 1m"));
    browser.wait_for_text("service-change", "alice/code v2\nalice/env v2").await;
    browser.wait_for_count("[data-testid='service-change']", 3).await;
    browser.wait_for_text("health", HEALTHY).await;

    shop.workspace.run("policy code --soak 1h");
    shop.push("bad", "code --detach");
    browser.wait_for_text("release-errors", "last error: connection refused").await;
    browser.click_button("Pause").await;
    browser.wait_for_text("operation", "Rollout of alice/code v3: paused").await;
    browser.click_button("Abort…").await;
    browser.click_button("Abort the rollout").await;
    browser.wait_for_text("operation", "aborted in stage 1 of 2").await;
    browser.click_button("Discard…").await;
    browser.click_button("Discard the candidate").await;
    shop.workspace.run("policy code --clear");
    shop.workspace.run("status --service shop --wait 1m");

    browser.click_button("Roll back…").await;
    browser.wait_for_text("rollback", "The candidate v3 of alice/code is already discarded.").await;
    browser.click_button("Go back to v1…").await;
    browser.wait_for_text("rollback", "alice/env also returns to v1.").await;
    browser.click_button("Cancel").await;

    shop.hooks.take_runs();
    browser.switch_user("bob").await;
    confirm(&browser, "Restart").await;
    browser.wait_for_text("operation", "Restart: finished").await;
    assert_eq!(shop.hooks.runs().iter().filter(|run| run.step == "reload").count(), 2);
    wait_for_operation(&browser, &["Restart", "bob", "Succeeded"]).await;

    browser.click_button("Roll back…").await;
    browser.wait_for_text("rollback", "also returns to v1.").await;
    check_appearance(&browser, "service-rollback").await;
    browser.click_button("Roll back").await;
    browser.wait_for_text("service-change", "alice/code v3\nalice/env v3").await;
    for page in ["web-2/code/page", "web-10/env/page"] {
        wait_for_content(&shop.workspace.path(page), "one").await;
    }

    navigate(&browser, "#releases/alice/code").await;
    wait_for_operation(&browser, &["Rollout of v2 (with alice/env v2)", "alice", MESSAGE]).await;
    wait_for_operation(&browser, &["Rollback to v1, as v3 (with alice/env v3)", "Succeeded"]).await;
    browser.click_button("Roll back…").await;
    browser.wait_for_text("rollback", "already rolled back from v2 to v1, as v3, so nothing changes.").await;
    browser.wait_for_count("[data-testid='roll-back-confirm']", 0).await;

    browser.click("[data-roll-back='2']").await;
    browser.wait_for_text("rollback", MESSAGE).await;
    check_appearance(&browser, "releases-rolled-back").await;
    browser.click_button("Roll back only this name").await;
    wait_for_content(&shop.workspace.path("web-2/code/page"), "two").await;
    assert_eq!(fs::read_to_string(shop.workspace.path("web-2/env/page")).unwrap(), "one");
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn drained_machine_blocks_a_change_until_an_admin_undrains_it() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet).await;
        let browser = Browser::open(&format!("{}/ui/#services/shop", fleet.url)).await;
        browser.wait_for_text("health", HEALTHY).await;
        navigate(&browser, "#machines/web-2").await;
        browser.wait_for_count("table.machines a", 1).await;
        browser.click("table.machines a").await;
        confirm(&browser, "Drain").await;
        browser.wait_for_text("machine-details", "drained: ordered").await;
        browser.wait_for_text("headline", "web-2 is drained").await;
        browser.click_button("Undrain…").await;
        check_appearance(&browser, "service-drained").await;

        navigate(&browser, "#releases/alice/code").await;
        shop.push("two", "code --detach");
        browser.wait_for_text("blockage", "Blocked by web-2 (drained)").await;
        browser.wait_for_text("headline", "alice/code needs attention · web-2 is drained").await;
        browser.wait_for_text("problem-count", "2 problems").await;
        drop(browser);

        let admin = add_user_with_token(fleet.server.dir(), "ann", UserRole::Admin);
        let viewer = add_user_with_token(fleet.server.dir(), "vic", UserRole::Viewer);
        let browser = sign_in(&fleet, &viewer).await;
        browser.click("[data-testid='service-row'] a").await;
        browser.wait_for_text("blockage", "Blocked by web-2 (drained)").await;
        browser.wait_for_text("service-change", "alice/env v1").await;
        browser.wait_until(&format!("return !/Restart|Roll back|Undrain|Hold/.test({BUTTONS})")).await;
        drop(browser);

        let browser = sign_in(&fleet, &admin).await;
        browser.click("[data-testid='service-row'] a").await;
        browser.wait_for_text("blockage", "Hold web-2…").await;
        check_appearance(&browser, "service-blocked").await;
        confirm(&browser, "Undrain web-2").await;
        browser.wait_for_text("health", HEALTHY).await;
        wait_for_content(&shop.workspace.path("web-10/code/page"), "two").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sick_or_absent_machine_is_one_problem() {
        let fleet = Fleet::cluster(0, &[]);
        let mut shop = Shop::start(&fleet).await;
        shop.push("two", "code --wait 1m");
        let browser = Browser::open(&format!("{}/ui/#problems", fleet.url)).await;
        shop.workspace.write("sick-web-10", "");
        browser.wait_until("return document.title == 'web-10 is unhealthy · Problems · Grapevine'").await;
        browser.wait_for_text("problem", "affects alice/code, alice/env").await;
        browser.wait_for_count("[data-testid='problem']", 1).await;
        browser.click("[data-testid='problem'] a").await;
        browser.wait_for_text("machine-details", "web-10").await;

        navigate(&browser, "#releases/alice/code").await;
        browser.wait_for_text("health", "✕ Healthy on 1 of 2; 1 unhealthy").await;
        browser.wait_for_text("release-machines", "connection refused").await;
        browser.wait_for_count(".operation button.primary", 0).await;

        browser.open_view("releases").await;
        shop.workspace.run("machines hold web-10");
        browser.wait_for_text("service-row", "✕ Healthy on 1 of 2; 1 unhealthy").await;
        browser.wait_for_text("release-row", "1 held").await;
        check_appearance(&browser, "service-sick").await;
        fs::remove_file(shop.workspace.path("sick-web-10")).unwrap();
        shop.workspace.run("machines unhold web-10");
        browser.wait_for_text("service-row", HEALTHY).await;

        shop.machines[1].stop();
        browser.wait_for_text("release-row", "Healthy on 1 of 2; 1 stopped").await;
        browser.wait_for_count("table.releases span[data-tone='wait']", 3).await;
        browser.wait_for_text("releases", "Needs attention 2").await;
        browser.wait_until("return document.title == 'web-10 is stopped · Releases · Grapevine'").await;
        shop.push("three", "code --now --detach");
        browser.open_view("machines").await;
        browser.wait_for_text("rollouts", "1 of 2 machines done, 1 stopped").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }
}
