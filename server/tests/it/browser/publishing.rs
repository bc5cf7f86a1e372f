//! The publishing dialog keeps, refuses and warns about the same things as the command line.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::wait_for_content;

use super::directories::{check_appearance, drop_paths};
use super::releases::enter;
use crate::support::browser::Browser;

async fn deployer(fleet: &Fleet, workspace: &Workspace, name: &str) -> Node {
    let deployment = Deployment::new(&format!("alice/{name}"), workspace.path(name).join("live"));
    fleet.new_machine(name).deploy(&deployment).start().await
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn folder_keeps_modes_and_symlinks_and_warns_about_additions() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _machine = deployer(&fleet, &workspace, "app").await;
        let modes = [("", 0o750), ("run", 0o755), ("secret", 0o600)];
        for path in ["run", "secret", "app.toml"] {
            workspace.write(&format!("source/{path}"), "old");
        }
        for (path, mode) in modes {
            fs::set_permissions(workspace.path("source").join(path), Permissions::from_mode(mode)).unwrap();
        }
        fs::create_dir(workspace.path("source/enabled")).unwrap();
        symlink("../app.toml", workspace.path("source/enabled/app")).unwrap();
        let page = format!("{}/ui/#releases/alice/app", fleet.url);
        let pushed = workspace.expect(0, "push source --name app --wait 1m");
        assert!(pushed.stderr.contains(&format!("dashboard: {page}\n")), "{}", pushed.stderr);

        let browser = Browser::open(&page).await;
        browser.click_button("Publish…").await;
        browser.select_file("[data-testid='publish-input-folder']", &workspace.path("source")).await;
        browser.wait_for_text("publish", "no changes").await;

        for path in ["app.toml", ".env", ".git/HEAD"] {
            workspace.write(&format!("source/{path}"), "new");
        }
        browser.select_file("[data-testid='publish-input-folder']", &workspace.path("source")).await;
        browser.wait_for_text("publish", "app has no readers, so every machine would get .env").await;
        check_appearance(&browser, "publish-secret").await;
        browser.click("[data-testid='publish-public']").await;
        browser.click_button("Preview").await;
        for warning in [".git", "those of v1 are kept", "not executable: .env."] {
            browser.wait_for_text("publish-warnings", warning).await;
        }
        check_appearance(&browser, "publish-warnings").await;
        browser.click_button("Publish now").await;
        wait_for_content(&workspace.path("app/live/enabled/app"), "new").await;
        assert!(workspace.path("app/live/.env").exists() && !workspace.path("app/live/.git").exists());
        let mode = |path| fs::metadata(workspace.path("app/live").join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!(modes.map(|(path, _)| (path, mode(path))), modes);

        fs::remove_file(workspace.path("source/app.toml")).unwrap();
        browser.click_button("Publish…").await;
        browser.select_file("[data-testid='publish-input-folder']", &workspace.path("source")).await;
        browser.wait_for_text("publish", "these symlinks would break: enabled/app → ../app.toml").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dropped_key_is_held_back_until_it_has_been_reviewed() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("tls.pem", "-----BEGIN PRIVATE KEY-----\nZHVtbXk=\n-----END PRIVATE KEY-----\n");
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("link-help", "cluster invite").await;
        drop_paths(&browser, &[&workspace.path("tls.pem")]).await;
        browser.wait_for_text("publish", "every machine would get tls.pem (a private key)").await;

        enter(&browser, "#publish-name", "web/tls").await;
        browser.click_button("Preview").await;
        browser.wait_for_text("publish", "web/tls has no readers").await;
        enter(&browser, "#publish-name", "alice/alice/tls").await;
        browser.click_button("Preview").await;
        browser.wait_for_text("publish", "the owner appears twice").await;
        enter(&browser, "#publish-name", "web/tls").await;
        enter(&browser, "#publish-readers", "role").await;
        browser.click_button("Preview").await;
        browser.wait_for_text("publish", "invalid `readers`").await;
        enter(&browser, "#publish-readers", "role=web").await;
        browser.click_button("Preview").await;
        browser.wait_for_text("publish-warnings", "no machine has the labels role=web").await;
        browser.wait_for_count("[data-testid='publish-warnings'] li", 1).await;
        browser.wait_for_text("publish", "A new name, alice/web/tls").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("upload-progress", "Stored").await;
        assert!(workspace.run("policy web/tls").contains("the readers are the machines with role=web"));
        assert!(!workspace.run("ls").contains("tls.pem"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn version_is_promoted_to_another_name() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _machines = [deployer(&fleet, &workspace, "staging").await, deployer(&fleet, &workspace, "prod").await];
        workspace.write("source/page", "old");
        workspace.run("push source --name prod");
        workspace.write("source/page", "tested");
        workspace.run("push source --name staging --wait 1m");
        let browser = Browser::open(&format!("{}/ui/#releases/alice/staging", fleet.url)).await;
        browser.click_button("Promote…").await;
        enter(&browser, "#publish-name", "alice/prod").await;
        browser.click_button("Preview").await;
        browser.wait_for_text("publish", "The content of alice/staging v1").await;
        browser.wait_for_text("publish", "Goes live on 1 machine (prod), all at once").await;
        check_appearance(&browser, "promote").await;
        browser.click_button("Promote now").await;
        browser.wait_for_text("notice", "Promoted alice/staging v1 to alice/prod").await;
        wait_for_content(&workspace.path("prod/live/page"), "tested").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());

        workspace.run("rollback prod");
        let review = async || {
            browser.click_button("Promote…").await;
            enter(&browser, "#publish-name", "alice/prod").await;
            browser.click_button("Preview").await;
        };
        review().await;
        browser.click_button("Promote now").await;
        browser.wait_for_text("notice", "was rolled back by v3, so nothing was published").await;
        check_appearance(&browser, "promote-withdrawn").await;

        review().await;
        browser.click("[data-testid='publish-again']").await;
        browser.click_button("Promote now").await;
        wait_for_content(&workspace.path("prod/live/page"), "tested").await;
    }
}
