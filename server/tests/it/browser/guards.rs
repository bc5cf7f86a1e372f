//! What keeps the dashboard from doing, or showing, something else than the operator expects.

use std::time::Duration;

use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::{FailingHook, Fleet};
use grapevine_testbed::node::Node;
use reqwest::{Method, StatusCode};
use serde_json::json;
use shared::wire::rest::FileOut;

use super::directories::{check_appearance, drop_paths};
use super::releases::enter;
use crate::support::browser::Browser;

/// Starts three machines in two zones that deploy `alice/site`, and publishes two versions.
async fn site(fleet: &Fleet, workspace: &Workspace) -> (Vec<Node>, FileOut) {
    let mut nodes = Vec::new();
    for (name, zone) in [("web-1", "eu"), ("web-2", "eu"), ("web-3", "us")] {
        let deployment = Deployment::new("alice/site", workspace.path(name));
        nodes.push(fleet.new_machine(name).deploy(&deployment).flags(&["--zone", zone]).start().await);
    }
    workspace.write("site", "one");
    workspace.run("push site --wait 1m");
    workspace.write("site", "two");
    (nodes, workspace.json("push site --wait 1m"))
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn dialogs_and_forms_say_what_will_happen() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let (_nodes, file) = site(&fleet, &workspace).await;
        workspace.run("machines hold web-3");
        let browser = Browser::open(&format!("{}/ui/#releases/alice/site", fleet.url)).await;
        browser.click_button("Policy").await;
        enter(&browser, "#policy-soak", "10m").await;
        enter(&browser, "#policy-stages", "10,50\n").await;
        browser.wait_for_text("policy-warning", "the first stage, 10, covers all 2 machines").await;

        workspace.write("other", "three");
        browser.click_button("Publish…").await;
        browser.wait_for_text("publish", "Preview").await;
        drop_paths(&browser, &[&workspace.path("other")]).await;
        browser.wait_for_text("publish", "Goes live on 2 machines (web-1, web-2)").await;
        browser.wait_for_text("publish", "1 held: web-3.").await;
        assert_eq!(fleet.get::<Vec<FileOut>>("/files").await.len(), 1, "the drop must publish nothing");
        browser.click_button("Publish now").await;
        browser.wait_for_text("operation", "Rollout of v").await;
        browser.click_button("Pause").await;
        browser.wait_for_text("release-history", "Paused").await;
        browser.wait_until("return [...document.querySelectorAll('.release .primary')].filter(it => it.checkVisibility()).map(it => it.closest('.operation') && it.innerText).join() == 'Resume'").await;

        browser.eval(&format!("location.hash = '#files/{}'", file.id)).await.unwrap();
        browser.click("#roll-back-1").await;
        browser.wait_for_text("rollback", "on 2 machines, 1 at a time? This ends the open rollout of v3.").await;
        browser.click_button("Delete").await;
        browser.wait_for_text("file-delete-prompt", "This ends the open rollout of v3.").await;
        check_appearance(&browser, "files-confirmations").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());

        browser.click("[data-testid='file-delete-confirm']").await;
        browser
            .wait_until("return /is deployed on 3 machines.*select \"Delete although/.test(document.body.innerText)")
            .await;
        browser.click_button("Delete").await;
        browser.click("[data-testid='file-delete-force']").await;
        browser.click("[data-testid='file-delete-confirm']").await;
        browser.wait_for_text("file-page", "This file was deleted").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn server_refuses_an_action_on_a_name_that_has_changed() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let (_nodes, file) = site(&fleet, &workspace).await;
        let source = fleet.upload("source", b"promoted").await;
        workspace.run("policy site --soak 10m");
        let release = async || fleet.get::<ReleaseOut>(&format!("/files/{}/release", file.id)).await;
        let mut seen = Vec::new();
        for content in ["three", "four"] {
            seen.push(release().await.changed_at);
            workspace.write("site", content);
            workspace.run("push site --detach");
        }
        let send = async |id: &str, action: &str, body: serde_json::Value, changed_at: &str| {
            let request = fleet.request(Method::POST, &format!("/files/{id}/{action}?if_changed_at={changed_at}"));
            request.json(&body).send().await.unwrap().status()
        };
        let current = release().await.changed_at;
        for stale in seen.iter().map(String::as_str).chain([""]) {
            for (id, action, body) in [
                (&file.id, "stages/abort", json!({})),
                (&file.id, "stages/pause", json!({})),
                (&file.id, "rollback", json!({"version": 2})),
                (&source.id, "promote", json!({"target": "site"})),
            ] {
                assert_eq!(send(id, action, body, stale).await, StatusCode::PRECONDITION_FAILED, "{action} {stale}");
            }
        }
        assert_eq!(release().await.open_stages().map(|stages| stages.started_at.clone()), Some(current.clone()));

        assert_eq!(send(&file.id, "stages/abort", json!({}), &current).await, StatusCode::OK);
        assert_eq!(send(&file.id, "retry", json!({}), &seen[1]).await, StatusCode::PRECONDITION_FAILED);
        assert_eq!(send(&file.id, "rollback", json!({"version": 2}), &current).await, StatusCode::OK);
        assert_eq!(release().await.stages, None);
        let promote = async |changed_at| send(&source.id, "promote", json!({"target": "new"}), changed_at).await;
        assert_eq!(
            [promote(&current).await, promote("").await],
            [StatusCode::PRECONDITION_FAILED, StatusCode::CREATED]
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn focus_stays_on_its_machine_and_the_zone_is_in_the_address() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let (mut nodes, _) = site(&fleet, &workspace).await;
        let browser = Browser::open(&format!("{}/ui/#machines/state=online&zone=eu", fleet.url)).await;
        browser.wait_for_text("machines", "All 2").await;
        browser.wait_for_count("table.machines a", 2).await;
        browser.wait_until("return document.querySelector('select[aria-label=Zone]').value == 'eu'").await;
        browser.eval("document.querySelectorAll('table.machines a')[1].focus()").await.unwrap();
        nodes[0].stop();
        browser.wait_for_count("table.machines a", 1).await;
        assert_eq!(browser.eval("return document.activeElement.innerText").await.unwrap(), "web-2");

        browser.eval("const zone = document.querySelector('select[aria-label=Zone]'); zone.value = 'us'; zone.dispatchEvent(new Event('change'))").await.unwrap();
        browser.wait_for_text("machines", "All 1").await;
        assert_eq!(browser.eval("return location.hash").await.unwrap(), "#machines/state=online&zone=us");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn idle_tab_fetches_no_releases_and_still_follows_a_policy() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _site = site(&fleet, &workspace).await;
        let browser = Browser::open(&format!("{}/ui/#releases/alice/site", fleet.url)).await;
        browser.wait_for_text("operation", ": finished").await;
        // Longer than the interval of the views that poll.
        let quiet = Duration::from_secs(7).as_millis();
        let last = "Math.max(...performance.getEntriesByType('resource').filter(it => /release|history/.test(it.name)).map(it => it.startTime))";
        browser.wait_until(&format!("return performance.now() - {last} > {quiet}")).await;
        workspace.run("policy site --stages 2");
        browser.wait_for_text("release-policy", "stages 2, 100%").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn old_failure_stays_a_problem_behind_a_page_of_incomplete_files() {
        let fleet = Fleet::open(0, &[]);
        let hook = FailingHook::new("broken");
        let _failing = fleet.peer("web-1", &[hook.flags().as_slice(), &["--content", "old"]].concat());
        let mut stopped = fleet.peer("web-2", &[]);
        let old = fleet.upload("old", b"old").await;
        fleet.wait_for_rollout(&old, |delivery| delivery.counts.failed == 1 && delivery.counts.done == 1).await;
        stopped.stop();
        for number in 0..501 {
            fleet.upload(&format!("new-{number}"), b"new").await;
        }
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", " needs attention").await;
        browser.open_view("problems").await;
        browser.wait_for_text("problem", "alice/old").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn error_with_a_backtick_is_shown_exactly() {
        const ERROR: &str =
            "run.sh: line 2: syntax error near unexpected token `fi' while reading the script of the service";
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let deployment = Deployment::new("alice/site", workspace.path("live")).shell("check", "cat error >&2; exit 1");
        let _node = fleet.new_machine("web-1").deploy(&deployment).start().await;
        workspace.write("site/error", ERROR);
        workspace.run("push site --detach");
        let browser = Browser::open(&format!("{}/ui/#problems", fleet.url)).await;
        browser.wait_for_text("problem", ERROR).await;
        check_appearance(&browser, "problems-backtick").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn empty_live_view_sends_a_sample_and_a_large_folder_shows_its_progress() {
        let fleet = Fleet::open(1, &[]);
        let workspace = Workspace::new(&fleet);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.click_button("Send a sample file").await;
        browser.wait_for_text("file-way", "sample.txt v1").await;

        for number in 0..200 {
            workspace.write(&format!("many/{number}"), number.to_string());
        }
        workspace.write("many/large", vec![b'x'; 100_000]);
        browser.open_view("releases").await;
        browser.click_button("Publish").await;
        let watch = "window.seen = ''; new MutationObserver(() => seen += document.querySelector('dialog').innerText)
                     .observe(document.querySelector('dialog'), { subtree: true, childList: true, characterData: true })";
        browser.wait_for_text("publish", "Preview").await;
        browser.eval(watch).await.unwrap();
        browser.select_file("[data-testid='publish-input-folder']", &workspace.path("many")).await;
        browser.click_button("Publish now").await;
        assert_eq!(browser.eval("return seen.includes('100 files read')").await.unwrap(), true);
        fleet.wait_for("/names", |files: &Vec<FileOut>| files.len() == 2).await;
        workspace.run("pull many copy");
        assert_eq!([workspace.read("copy/199"), workspace.read("copy/large")], ["199".to_owned(), "x".repeat(100_000)]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn server_with_downloads_shows_the_install_line() {
        let downloads = tempfile::tempdir().unwrap();
        let fleet = Fleet::cluster(0, &["--downloads", downloads.path().to_str().unwrap()]);
        let browser = Browser::open(&format!("{}/ui/#machines", fleet.url)).await;
        browser.wait_for_text("add-machine", &format!("sudo sh install.sh --from {}/install", fleet.url)).await;
        check_appearance(&browser, "install-line").await;
    }
}
