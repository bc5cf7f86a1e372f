//! What commands get from the peer, and who sees what they print.

use grapevine_control::wire::notification::NotifyEvent::{Failed, Operation};
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use serde_json::{Value, json};
use shared::wire::accounts::UserRole;
use shared::wire::rest::FileOut;

use crate::access::add_user_with_token;
use crate::safe_defaults::{get_as, run_as};
use crate::support::receiver::Receiver;

const PASSWORD: &str = "hunter2";

/// Returns the routes on which `token` sees the password.
async fn leaks(fleet: &Fleet, token: &str, files: &[FileOut]) -> Vec<String> {
    let description: Value = get_as(fleet, token, "/openapi.json").await.json().await.unwrap();
    let routes = description["paths"].as_object().unwrap().iter().filter(|(_, methods)| methods.get("get").is_some());
    let routes = routes.map(|(path, _)| path.as_str()).chain(["/events?format=9&releases=true&limit=1000"]);

    let mut leaks = Vec::new();
    for route in routes {
        for file in files {
            let mut path = route.replace("{id}", &file.id);
            if let Some((start, _)) = route.split_once('{').filter(|_| path.contains('{')) {
                path = format!("{start}{}", if start == "/services/" { "shop" } else { "db" });
            }
            let body = get_as(fleet, token, &path).await.text().await.unwrap();
            leaks.extend(body.contains(PASSWORD).then_some(path));
        }
    }
    leaks
}

#[tokio::test(flavor = "multi_thread")]
async fn output_reaches_only_those_who_may_download_the_whole_service() {
    let receiver = Receiver::start().await;
    let fleet = Fleet::cluster(0, &["--notify", &receiver.url]);
    let workspace = Workspace::new(&fleet);
    let (code, settings) = (workspace.path("live/code"), workspace.path("live/settings"));
    let service = format!(
        r#"[[peer.service]]
        name = "shop"
        reload = ["sh", "-c", "if grep -qs bad {code}; then cat {settings}; exit 1; fi"]
        deploy = [{{ name = "alice/code", path = "{code}" }}, {{ name = "alice/settings", path = "{settings}" }}]"#,
        code = code.display(),
        settings = settings.display(),
    );
    workspace.write("peer.toml", service);
    let _machine = fleet.new_machine("db").labels("role=db").config(&workspace.path("peer.toml")).start().await;
    workspace.write("settings", PASSWORD);
    workspace.write("code", "good");
    let files: [FileOut; 2] =
        ["push settings --readers role=db --detach", "push code --wait 1m"].map(|it| workspace.json(it));

    let users = [("alice", UserRole::User), ("guest", UserRole::Viewer), ("bob", UserRole::User)];
    let [owner, viewer, colleague] = users.map(|(name, role)| add_user_with_token(fleet.server.dir(), name, role));
    let share = fleet.request(reqwest::Method::POST, &format!("/shares/{}", files[1].id)).bearer_auth(&owner);
    share.json(&json!({ "target_user_id": "bob" })).send().await.unwrap().error_for_status().unwrap();
    workspace.write("code", "bad");
    let pushed = run_as(&workspace, &owner, 1, "push code --now --wait 1m");
    assert!(pushed.stdout.contains(PASSWORD) || pushed.stderr.contains(PASSWORD), "{pushed:?}");

    receiver.expect(&[Failed, Operation]).await;
    for message in receiver.messages() {
        assert!(
            message.text.contains("the reload failed") && !format!("{message:?}").contains(PASSWORD),
            "{message:?}"
        );
    }
    for token in [&viewer, &colleague] {
        assert_eq!(leaks(&fleet, token, &files).await, [""; 0]);
    }
    assert!(run_as(&workspace, &viewer, 1, "status alice/code").stdout.contains("the reload failed"));
    assert!(leaks(&fleet, &owner, &files).await.iter().any(|path| path.ends_with("/rollout")));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_inherit_no_credential_of_the_installation() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let server = "[serve]\nblob-url = 's3://bucket/prefix'\ndatabase-url = 'postgres://db/name'";
    let variables = ["GRAPEVINE_TOKEN", "AWS_SECRET_ACCESS_KEY", "PGPASSWORD", "COLOUR"];
    let mut machines = Vec::new();
    for (name, server) in [("plain", ""), ("beside", server)] {
        let deployment = Deployment::new("alice/site", workspace.path(name));
        let deployment = deployment.shell("reload", &format!("env >{}.seen", workspace.path(name).display()));
        workspace.write(&format!("{name}.toml"), deployment.table() + server);
        let machine = fleet.new_machine(name).config(&workspace.path(&format!("{name}.toml")));
        machines.push(machine.variables(variables.map(|it| (it.to_owned(), "gvt_a_b".to_owned()))).start().await);
    }

    workspace.write("site", "page");
    workspace.run("push site --wait 1m");
    let seen = |name: &str| variables.map(|it| workspace.read(&format!("{name}.seen")).contains(&format!("{it}=")));
    assert_eq!([seen("plain"), seen("beside")], [[false, true, true, true], [false, false, false, true]]);
}
