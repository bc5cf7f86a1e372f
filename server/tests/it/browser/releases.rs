//! The Releases view, with deploying peers in separate processes.

use dashboard::route;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::wait_for_content;
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;

use super::directories::check_appearance;
use crate::access::add_user_with_token;
use crate::release_events::emit;
use crate::staged::Web;
use crate::support::app::App;
use crate::support::browser::Browser;

const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";

/// Starts machines that deploy `alice/web/nginx` and reject the directive `http4`.
async fn machines(fleet: &Fleet, workspace: &Workspace, count: usize) -> Vec<Node> {
    let mut nodes = Vec::new();
    for name in (1..=count).map(|number| format!("web-{number}")) {
        let deployment = Deployment::new("alice/web/nginx", workspace.path(&name))
            .shell("check", "if grep -q http4 site.conf; then echo unknown directive >&2; exit 1; fi");
        nodes.push(fleet.new_machine(&name).deploy(&deployment).start().await);
    }
    nodes
}

fn push(workspace: &Workspace, status: i32, directive: &str, message: &str) {
    workspace.write("nginx/site.conf", format!("listen 443 ssl;\n{directive};\n"));
    let mut command = workspace.command("push nginx --name web/nginx --wait 1m -m");
    assert_eq!(command.arg(message).output().unwrap().status.code(), Some(status));
}

pub(super) async fn sign_in(fleet: &Fleet, token: &str) -> Browser {
    let browser = Browser::open(&format!("{}/signin", fleet.url)).await;
    browser.find("input").await.send_keys(format!("{token}\n")).await.unwrap();
    browser
}

pub(super) async fn enter(browser: &Browser, selector: &str, text: &str) {
    browser.wait_until(&format!("return document.querySelector('{selector}')?.checkVisibility()")).await;
    let field = browser.find(selector).await;
    field.clear().await.unwrap();
    field.send_keys(text).await.unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn admin_finds_a_failure_and_rolls_back_to_the_last_good_version() {
        let fleet = Fleet::cluster(0, &["--no-experiments"]);
        let workspace = Workspace::new(&fleet);
        let _machines = machines(&fleet, &workspace, 2).await;
        push(&workspace, 0, "keepalive 30", "Raise the upload limit");
        push(&workspace, 1, "http4 on", "Enable HTTP/4");
        push(&workspace, 1, "http4 <b>on</b>", "Try <b>again</b>");
        let admin = add_user_with_token(fleet.server.dir(), "ann", UserRole::Admin);
        let viewer = add_user_with_token(fleet.server.dir(), "vic", UserRole::Viewer);

        let browser = sign_in(&fleet, &admin).await;
        let runs = "v1 \"Raise the upload limit\" on 2";
        for text in ["Update to v3: failed on web-1, web-2: check", runs, "Try <b>again</b>", "alice · "] {
            browser.wait_for_text("release-row", text).await;
        }
        browser.wait_for_text("headline", "alice/web/nginx needs attention").await;
        browser.wait_for_count(".rail :is([href='#lab'], [data-testid='learn'])[hidden]", 2).await;
        check_appearance(&browser, "releases-list").await;

        browser.find("[data-testid='release-row'] a").await.send_keys(ENTER).await.unwrap();
        browser.wait_for_focus("#release-title").await;
        browser.wait_for_text("release-errors", "web-1 (on v1), web-2 (on v1)").await;
        browser.wait_for_text("release-errors", "unknown directive").await;
        browser.wait_for_text("diff", "-http4 on;\n+http4 <b>on</b>;").await;
        browser.click("[data-roll-back='2']").await;
        browser.wait_for_text("rollback", "v2 failed on 2 machines. Replace alice/web/nginx v3 with").await;
        check_appearance(&browser, "releases-failed").await;

        browser.click("[data-testid='release-machines'] a").await;
        browser.wait_for_text("machine-deployments", "runs v1; the latest is v3").await;
        browser.wait_for_text("machine-deployments", "unknown directive").await;
        check_appearance(&browser, "releases-machine").await;
        browser.click("[data-testid='machine-deployments'] a").await;

        browser.click("[data-roll-back='1']").await;
        browser.wait_for_focus("#changes-title").await;
        browser.wait_for_text("diff", "+keepalive 30;").await;
        browser.find("[data-testid='roll-back-confirm']").await.send_keys(ENTER).await.unwrap();
        browser.wait_for_text("operation", "Rollback to v1, as v4: finished").await;
        browser.wait_for_count("[data-roll-back='1']", 0).await;
        browser.wait_for_text("release-change", "(rollback to v1)").await;
        browser.wait_for_text("release-change", "ann · ").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
        drop(browser);

        let browser = sign_in(&fleet, &viewer).await;
        browser.click("[data-testid='release-row'] a").await;
        browser.wait_for_text("release-history", "Enable HTTP/4").await;
        browser.wait_until("return document.body.innerText.includes('You cannot read')").await;
        let offered = "return [...document.querySelectorAll('.release button')].filter(it => it.checkVisibility())
                       .some(it => /Roll back|Publish|Policy/.test(it.textContent))";
        assert_eq!(browser.eval(offered).await.unwrap(), false);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn staged_rollout_is_published_paused_aborted_and_resumed() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _machines = machines(&fleet, &workspace, 3).await;
        push(&workspace, 0, "keepalive 30", "Raise the upload limit");
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        crate::browser::keep_finished_uploads(&browser).await;
        browser.click("[data-testid='release-row'] a").await;
        let set_policy = async |stages: &str, soak: &str| {
            browser.click_button("Policy").await;
            enter(&browser, "#policy-soak", soak).await;
            enter(&browser, "#policy-stages", &format!("2, 1{ENTER}")).await;
            browser.wait_for_text("policy-error", "stages are cumulative").await;
            enter(&browser, "#policy-stages", &format!("{stages}{ENTER}")).await;
            browser.wait_for_text("release-policy", stages).await;
        };
        let publish = async |directive: &str, message: &str, notice: &str| {
            workspace.write("nginx/site.conf", format!("listen 443 ssl;\n{directive};\n"));
            browser.click_button("Publish…").await;
            browser.select_file("[data-testid='publish-input']", &workspace.path("nginx/site.conf")).await;
            browser.wait_for_text("publish", "this name is a directory, not a file").await;
            browser.select_file("[data-testid='publish-input-folder']", &workspace.path("nginx")).await;
            browser.wait_for_text("publish", &format!("+{directive};")).await;
            browser.wait_for_text("publish", notice).await;
            enter(&browser, "#publish-message", message).await;
        };

        set_policy("1, 100%", "10m").await;
        publish("keepalive 45", "Keep connections open", "Goes live on 3 machines (web-1, web-2, web-3), in stages")
            .await;
        check_appearance(&browser, "releases-publish").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("stages", "1 machine: 1 soaking").await;
        browser.click_button("Pause").await;
        browser.wait_for_text("operation", "an operator paused it").await;
        browser.click_button("Abort…").await;
        browser.wait_for_text("confirmation", "Abort the rollout of alice/web/nginx?").await;
        check_appearance(&browser, "releases-abort").await;
        browser.find("#action-cancel").await.send_keys(ESCAPE).await.unwrap();
        browser.wait_for_focus("#release-title").await;
        browser.click_button("Abort…").await;
        browser.click_button("Abort the rollout").await;
        browser.wait_for_text("operation", "aborted in stage 1 of 2").await;
        browser.wait_for_text("runs", "v1 \"Raise the upload limit\" on 3").await;
        browser.wait_until("return document.body.innerText.includes('Changes from v1 to v2')").await;
        browser.click(".rail [href='#files']").await;
        browser.wait_for_text("file-remark", "rollout of v2 aborted in stage 1 of 2").await;
        check_appearance(&browser, "files-aborted").await;
        browser.click("[data-testid='file-remark']").await;
        browser.click_button("Discard…").await;
        browser.click_button("Discard the candidate").await;
        browser.wait_for_text("operation", ": finished").await;
        browser.wait_until("return !document.title.includes('attention')").await;

        set_policy("1, pause, 100%", "0").await;
        publish("keepalive 50", "Keep them open for longer", "in stages 1, pause, 100%").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("operation", "paused in stage 2 of 3").await;
        publish("listen 443 quic", "Enable HTTP/3", "This aborts the open rollout of v2.").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("release-change", "Enable HTTP/3").await;
        browser.wait_for_text("operation", "paused in stage 2 of 3").await;
        browser.wait_for_text("release-history", "alice aborted it").await;
        browser.wait_for_text("release-history", "Superseded").await;
        browser.wait_for_text("diff", "+listen 443 quic;").await;
        browser.click_button("Clear").await;
        check_appearance(&browser, "releases-staged").await;
        browser.click_button("Resume").await;
        browser.wait_for_text("operation", ": finished").await;
        wait_for_content(&workspace.path("web-3/site.conf"), "listen 443 ssl;\nlisten 443 quic;\n").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rows_keep_their_place_while_one_has_the_focus() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _app = fleet.peer("app", &["--deploy", &format!("alice/app={}", workspace.path("live").display())]);
        let _machines = machines(&fleet, &workspace, 1).await;
        push(&workspace, 0, "keepalive 30", "Good");
        workspace.run("push nginx --name app --wait 1m");
        let browser = Browser::open(&format!("{}/ui/#releases/alice/absent", fleet.url)).await;
        browser.wait_until("return document.body.innerText.includes('No machine deploys alice/absent')").await;
        browser.wait_for_count("[data-testid='release-row']", 2).await;
        let first_is =
            |name: &str| format!("return document.querySelector('table.releases a').hash == '#releases/alice/{name}'");
        browser.eval("document.querySelector('table.releases a').focus()").await.unwrap();
        push(&workspace, 1, "http4 on", "Bad");
        browser.wait_for_text("release-row", "failed").await;
        assert_eq!(browser.eval(&first_is("app")).await.unwrap(), true);
        browser.wait_for_focus("[href='#releases/alice/app']").await;
        browser.eval("document.activeElement.blur()").await.unwrap();
        browser.wait_until(&first_is("web/nginx")).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn scoped_token_is_offered_only_what_the_server_allows_it() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _machines = machines(&fleet, &workspace, 1).await;
        push(&workspace, 0, "keepalive 30", "Good");
        workspace.run("policy web/nginx --soak 1h");
        workspace.write("nginx/new", "new");
        workspace.run("push nginx --name web/nginx --detach");
        add_user_with_token(fleet.server.dir(), "alice", UserRole::Admin);
        let token =
            workspace.run(&format!("token create alice --scope web/* --data-dir {}", fleet.server.dir().display()));
        let browser = Browser::open(&format!("{}/signin", fleet.url)).await;
        check_appearance(&browser, "sign-in").await;
        browser.find("input").await.send_keys(format!("{}\n", token.trim())).await.unwrap();
        let offered = |view: &str| {
            format!(
                "[...document.querySelectorAll('{view} button')].filter(it => it.checkVisibility()).map(it => it.innerText).join()"
            )
        };
        browser.click("[data-testid='release-row'] a").await;
        browser.wait_for_text("operation", "Rollout of v2").await;
        browser.wait_until(&format!("return {} == 'Lock…,Download,Publish…'", offered(".release .deeds"))).await;
        browser.open_view("files").await;
        browser.wait_for_text("file-remark", "running").await;
        let files = browser.eval(&format!("return {}", offered("main"))).await.unwrap().to_string();
        assert!(!files.contains("Share") && !files.contains("Delete"), "{files}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn operator_holds_a_machine_and_hurries_a_rollback() {
        let fleet = Fleet::open(0, &[]);
        let web = Web::start(&fleet, 3, "5m", "--soak 0").await;
        let machine = fleet.wait_for_machine("web-3", MachineState::Online).await;
        let browser = Browser::open(&format!("{}/ui/{}", fleet.url, route::machine(&machine.id))).await;
        enter(&browser, "#hold-reason", &format!("replacing a disk{ENTER}")).await;
        browser.wait_for_text("machine-details", "held: replacing a disk").await;
        check_appearance(&browser, "machine-held").await;

        web.stall_rollback(&fleet, 1).await;
        browser.click("[data-testid='machine-deployments'] a").await;
        browser.wait_for_text("release-machines", "waiting for web-").await;
        browser.wait_for_text("runs", "1 held").await;
        check_appearance(&browser, "releases-turns").await;
        browser.click_button("Change all machines now…").await;
        browser.click_button("Restart them all").await;
        web.wait_for_pages(&["new", "new", "good"]).await;

        browser.click(&format!("[data-testid='release-machines'] [href='{}']", route::machine(&machine.id))).await;
        browser.wait_for_text("hold", "End the hold").await;
        browser.click("[data-testid='hold']").await;
        web.wait_for_pages(&["new"; 3]).await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn event_logs_show_earlier_and_new_release_events() {
        let app = App::start().await;
        let earlier = app.upload("alice", "earlier", "x").await;
        let new = app.upload("alice", "new", "x").await;
        emit(&app, &earlier.id, "run");
        let browser = Browser::open(&app.url("/ui/#time")).await;
        browser.wait_for_text("event-row", "the rollout of earlier v2 was aborted in stage 1 of 2: why").await;
        emit(&app, &new.id, "run");
        browser.wait_for_text("event-row", "new v2 is unhealthy on").await;
        browser.click(".rail [href='#files']").await;
        browser.click(&format!("[data-file-id='{}'] a", new.id)).await;
        let has_row =
            "return document.querySelector('[data-testid=file-page]')?.textContent.includes('new v2 was aborted')";
        browser.wait_until(has_row).await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }
}
