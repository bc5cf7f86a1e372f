//! What the dashboard says about files and releases is true, and stays so while it is on display.

use std::fs;
use std::process::Command;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use serde_json::json;

use super::directories::drop_paths;
use super::services::{Shop, navigate};
use crate::support::browser::Browser;

const ROWS: &str = "[data-testid='file-row']";

async fn wait_for_first_rows(browser: &Browser, names: &[&str]) {
    let shown =
        format!("[...document.querySelectorAll(`{ROWS} .name`)].slice(0, {}).map(it => it.innerText)", names.len());
    browser.wait_until(&format!("return JSON.stringify({shown}) === '{}'", json!(names))).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn copied_download_keeps_the_local_file_when_it_fails() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let file = fleet.upload("it's.conf", b"one").await;
        let browser = Browser::open(&format!("{}/ui/#files/{}", fleet.url, file.id)).await;
        browser.click("[data-testid='deeds'] .curl summary").await;
        let codes = "return [...document.querySelectorAll('.curl[open] code')].map(it => it.textContent)";
        let commands: Vec<String> = serde_json::from_value(browser.eval(codes).await.unwrap()).unwrap();
        let download =
            || Command::new("sh").args(["-c", &commands[0]]).current_dir(workspace.path("")).output().unwrap();
        assert!(download().status.success(), "{commands:?}");
        assert_eq!(workspace.read("it's.conf"), "one");

        browser.click_button("Delete").await;
        fleet.replace(&file, b"two").await;
        browser.wait_for_text("versions", "v2").await;
        browser.click("[data-testid='file-delete-confirm']").await;
        let refusal = browser.wait_for_text("notice", "").await.text().await.unwrap();

        fleet.delete(&file.id, 2).await;
        assert_eq!((download().status.success(), workspace.read("it's.conf").as_str()), (false, "one"));
        assert!(commands.iter().all(|command| !command.contains("DELETE")), "{commands:?}");
        assert!(refusal.contains("has changed in the meantime") && !refusal.contains("ETag"), "{refusal}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_list_is_sorted_as_it_says_and_keeps_its_place() {
        let fleet = Fleet::open(0, &[]);
        let oldest = fleet.upload("élan", b"one").await;
        for name in (0..70).map(|number| format!("log-{number:02}")).chain(["Zeta".to_owned()]) {
            fleet.upload(&name, b"text").await;
        }
        fleet.replace(&oldest, b"two").await;
        let browser = Browser::open(&format!("{}/ui/#files", fleet.url)).await;
        browser.resize(1280, 800).await;
        wait_for_first_rows(&browser, &["élan", "Zeta"]).await;
        browser.click("[data-testid='order'] [value='name']").await;
        wait_for_first_rows(&browser, &["élan", "log-00"]).await;

        browser.find("[data-testid='find']").await.send_keys("log").await.unwrap();
        wait_for_first_rows(&browser, &["log-00"]).await;
        browser.click_button("More").await;
        browser.wait_for_count(ROWS, 70).await;
        browser.eval("scrollTo(0, 2000); await new Promise(requestAnimationFrame)").await.unwrap();
        browser.eval(&format!("document.querySelectorAll(`{ROWS} .name`)[55].click()")).await.unwrap();
        browser.wait_for_text("file-page", "log-55").await;
        browser.back().await;
        browser.wait_until("return scrollY === 2000").await;

        browser.reload().await;
        browser.wait_for_count(ROWS, 70).await;
        wait_for_first_rows(&browser, &["log-00"]).await;
        browser
            .wait_until("return scrollY === 2000 && document.querySelector(`[data-testid='find']`).value === 'log'")
            .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_with_the_name_of_a_directory_is_reviewed() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("site/index.html", "one");
        workspace.run("push site --detach");
        fs::remove_dir_all(workspace.path("site")).unwrap();
        workspace.write("site", "a file");

        let browser = Browser::open(&format!("{}/ui/#files", fleet.url)).await;
        browser.wait_until_current().await;
        drop_paths(&browser, &[&workspace.path("site")]).await;
        browser.wait_for_text("publish", "this name is a directory, not a file").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn page_asks_one_current_question_and_counts_only_machines_that_are_up() {
        let fleet = Fleet::cluster(0, &[]);
        let mut shop = Shop::start(&fleet).await;
        shop.push("two", "code --wait 1m");
        shop.push("three", "code --wait 1m");
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_until_current().await;
        navigate(&browser, "#releases/alice/code").await;

        browser.click("[data-roll-back='1']").await;
        browser.wait_for_text("rollback", "with the content of v1").await;
        browser.click_button("Roll back…").await;
        browser.wait_for_text("rollback", "with the content of v2").await;
        browser.wait_for_count("[data-testid='rollback']", 1).await;
        shop.push("four", "code --wait 1m");
        browser.wait_for_count("[data-testid='rollback']", 0).await;

        shop.machines[0].kill();
        browser.wait_for_text("runs", "v4 on 1 (last seen on 1 more)").await;
        browser.click_button("Publish…").await;
        let folder = shop.workspace.path("code");
        browser.select_file("[data-testid='publish-input-folder']", &folder).await;
        browser.wait_for_text("publish", "v4 already has this content, so nothing new goes live.").await;
        shop.workspace.write("code/page", "five");
        browser.select_file("[data-testid='publish-input-folder']", &folder).await;
        browser.wait_for_text("publish", "Goes live on 1 machine (web-10)").await;
        browser.wait_for_text("publish", "1 offline: web-2.").await;
    }
}
