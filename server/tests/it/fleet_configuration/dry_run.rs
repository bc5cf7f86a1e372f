//! `push --dry-run` of a fleet configuration.

use std::fs;

use grapevine_testbed::client::Outcome;
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::node::Node;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;

use super::Operator;
use crate::access::add_user_with_token;

const SHOP: &str = "[[peer.deploy]]\nname = 'alice/shop'\npath = '/srv/shop'\n";

/// Starts a machine, and waits until the server knows that it follows `alice/fleet`.
async fn follower(fleet: &Fleet, name: &str, flags: &[&str]) -> Node {
    let node = Operator::machine(fleet, name, flags).await;
    let count = 1 + flags.iter().filter(|flag| **flag == "--deploy").count();
    fleet.wait_for_machines(|all| all.iter().any(|it| it.name == name && it.deployments.len() == count)).await;
    node
}

impl Operator {
    /// Returns the service `shop` of one machine.
    fn shop(&self, machine: &str) -> String {
        let reload = json!(self.hooks.command("reload", machine));
        let path = json!(self.workspace.path(machine).join("live"));
        format!(
            "[[peer.service]]\nname = 'shop'\nlabels = 'host={machine}'\nreload = {reload}\nstop = 'true'\n\
             timeout = '20s'\n[[peer.service.deploy]]\nname = 'alice/shop'\npath = {path}\n"
        )
    }

    /// Writes `shop.toml`, and returns the lines about its effects.
    #[track_caller]
    fn preview(&self, text: &str) -> Vec<String> {
        self.workspace.write("fleet/shop.toml", text);
        let output = self.workspace.run("push fleet --dry-run");
        let (_, effects) = output.split_once("This push:\n").expect(&output);
        effects.lines().map(|line| line.trim().to_owned()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn result_reveals_neither_the_servers_files_nor_other_users_deployments() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let workspace = &operator.workspace;
    let secret = workspace.path("secret").display().to_string();
    let _web = follower(&fleet, "web", &["--deploy", &format!("bob/secret={secret}")]).await;

    workspace.write("$PRESENT/file", "");
    workspace.write("not-executable", "");
    for program in ["absent", "not-executable"] {
        let keys = format!("reload = {}\nowner = 'absent'\ngroup = 'absent'", json!(workspace.path(program)));
        assert_eq!(operator.preview(&format!("{SHOP}{keys}")), ["adds alice/shop on 1 machine: web"]);
    }
    workspace.write("fleet/shop.toml", format!("{SHOP}reload = {}", json!(workspace.path("$PRESENT/file"))));
    workspace.refuses("push fleet --dry-run", "$PRESENT is not expanded");

    let admin = add_user_with_token(fleet.server.dir(), "oncall", UserRole::Admin);
    let alice = add_user_with_token(fleet.server.dir(), "alice", UserRole::User);
    for (text, status_for_admin) in [
        (SHOP.replace("/srv/shop", &secret), 2),
        (format!("{SHOP}after = 'bob/secret'"), 0),
        (format!("{SHOP}after = 'bob/absent'"), 2),
    ] {
        workspace.write("fleet/shop.toml", text);
        for (token, status) in [(&admin, status_for_admin), (&alice, 0)] {
            let output = workspace.command("push fleet --dry-run").env("GRAPEVINE_TOKEN", token).output().unwrap();
            let outcome = Outcome::from(output);
            assert_eq!(outcome.status, Some(status), "{outcome:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_must_suit_the_labels_before_and_after_a_renewal() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let workspace = &operator.workspace;
    let _machines = [follower(&fleet, "db", &[]).await, follower(&fleet, "web", &[]).await];
    let pinned = "[[peer.deploy]]\nname = 'alice/pinned'\nlabels = 'model=pinned'\npath = '/srv/shop'\n";
    workspace.write("fleet/shop.toml", format!("{SHOP}{pinned}"));
    workspace.run("push fleet --dry-run");

    let web = fleet.wait_for_machine("web", MachineState::Online).await.id.to_string();
    cluster_command(fleet.server.dir(), &["label", &web, "model=pinned"]);
    let refusal =
        "1 of 2 machines (web) would refuse this fleet configuration: with the granted labels host=web,model=pinned: ";
    workspace.refuses("push fleet --dry-run", refusal);

    // Until the renewal, the machine has only the first table.
    let pinned = pinned.replace("/srv/shop", "/srv/pinned");
    assert_eq!(operator.preview(&format!("{SHOP}{pinned}"))[0], "adds alice/shop on 2 machines: db, web");
    workspace.write("fleet/shop.toml", format!("{SHOP}labels = 'host=web'\nafter = 'alice/pinned'\n{pinned}"));
    workspace.refuses("push fleet --dry-run", "alice/shop waits for alice/pinned");
}

#[tokio::test]
async fn several_names_make_one_json_document() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Operator::new(&fleet).workspace;
    workspace.write("shop/page", "one");
    workspace.write("env", "A=1");

    let report: Value = workspace.json("push shop --with shop.env=env --public --dry-run");
    assert_eq!(json!([report["name"], report["added"], report["with"][0]["name"]]), json!(["shop", 1, "shop.env"]));
    assert_eq!(report.get("fleet"), None);
    workspace.refuses("push shop --with shop.env=absent --dry-run --json", "absent");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn predicted_restarts_are_the_ones_that_a_push_causes() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let _machines = [follower(&fleet, "web", &[]).await, follower(&fleet, "db", &[]).await];
        let mut text = operator.shop("web");
        assert_eq!(operator.preview(&text), ["adds service shop (alice/shop) on 1 machine: web"]);
        operator.push_configuration(0);
        operator.push("shop", "one", " --wait 1m", 0);
        operator.push("env", "one", " --detach", 0);
        operator.workspace.run("policy fleet --soak 200ms");
        operator.take_reloads();

        let group = format!("group = {}\npath", rustix::process::getegid().as_raw());
        let path = json!(operator.workspace.path("web/env"));
        let env = format!("[[peer.service.deploy]]\nname = 'alice/env'\npath = {path}\n");
        for (old, new, effect) in [
            ("'20s'", "'30s'", "changes service shop (alice/shop) without a restart"),
            ("\npath", "\nshared = 'data'\npath", "changes service shop (alice/shop) without a restart"),
            ("/live", "/moved", "restarts service shop (alice/shop)"),
            ("\npath", &format!("\n{group}"), "restarts service shop (alice/shop)"),
            ("'30s'\n", &format!("'30s'\n{env}"), "restarts service shop (alice/env, alice/shop)"),
            (&env, "", "leaves service shop (alice/env) unmanaged"),
            ("\nstop", "\nremoved = true\nstop", "stops and removes service shop (alice/shop)"),
        ] {
            text = text.replace(old, new);
            assert_eq!(operator.preview(&text), [format!("{effect} on 1 machine: web")]);
            operator.push_configuration(0);
            assert_eq!(operator.take_reloads().len(), usize::from(effect.starts_with("restarts")), "{text}");
            assert_eq!(operator.preview(&text), ["changes no service"]);
        }

        operator.push("shop", "two", " --detach", 0);
        let added = operator.preview(&text.replace("\nremoved = true", ""));
        assert_eq!(added, ["adds service shop (alice/shop) on 1 machine: web"]);
        operator.push_configuration(0);
        assert_eq!(operator.take_reloads().len(), 1, "the push waits for a service that it adds again");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn effects_are_relative_to_the_version_that_each_machine_runs() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let workspace = &operator.workspace;
        let mut machines = [follower(&fleet, "web-2", &[]).await, follower(&fleet, "web-10", &[]).await];
        let text = [operator.shop("web-2"), operator.shop("web-10")].concat();
        workspace.write("fleet/shop.toml", &text);
        operator.push_configuration(0);
        operator.push("shop", "one", " --wait 1m", 0);
        workspace.write("fleet/shop.toml", "not TOML");
        workspace.expect(1, "push fleet --now --wait 1m");
        machines[1].kill();

        assert_eq!(operator.preview(&text), ["changes no service"]);
        assert_eq!(
            operator.preview(&text.replace("host=web-2", "host=wbe-2")),
            [
                "leaves service shop (alice/shop) unmanaged on 1 machine: web-2",
                "warning: shop.toml at line 3: no machine matches host=wbe-2"
            ]
        );
        workspace.write("fleet/shop.toml", text.replace("/live", "/live/inner"));
        workspace.refuses("push fleet --dry-run", "which overlaps");

        workspace.write("fleet/shop.toml", "");
        let effect = json!({
            "effect": "unmanaged", "service": "shop", "names": ["alice/shop"], "machines": 2, "machine_names": ["web-2", "web-10"]
        });
        let expected = json!({ "machines": 2, "effects": [effect], "uncompared": [], "unmatched": [] });
        assert_eq!(workspace.json::<Value>("push fleet --dry-run")["fleet"], expected);

        // A script gets the same result for the same archive.
        workspace.run("push fleet --name copy --detach");
        let archive = fleet.get_response("/names/copy").await.bytes().await.unwrap();
        let response = fleet.request(Method::PUT, "/names/fleet?dry_run=true").body(archive).send().await.unwrap();
        assert_eq!(response.json::<Value>().await.unwrap()["fleet"], expected);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn configuration_that_machines_would_refuse_is_bad_input() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let workspace = &operator.workspace;
        let _machines = [follower(&fleet, "web", &[]).await, follower(&fleet, "db", &[]).await];
        workspace.write("fleet/empty.toml", "");
        workspace.write("fleet/.hidden/a.toml", SHOP);
        workspace.write("fleet/README.md", SHOP);

        let partly =
            "1 of 2 machines (db) would refuse this fleet configuration: a.toml at line 4: the deployment paths";
        for (name, text, reason) in [
            ("a.toml", format!("{SHOP}helth = 'true'"), "a.toml at line 4: unknown key \"helth\""),
            ("a.toml", "\n[[peer.deploy]".to_owned(), "a.toml at line 2: not valid TOML"),
            ("a.toml", format!("{SHOP}{SHOP}labels = 'host=db'"), partly),
            ("a.toml", format!("{SHOP}reload = 'nginx -s reload'"), "line 4: reload: write the command as a list"),
            ("a.toml", format!("{SHOP}after = 'alice/db'"), "line 4: after: alice/shop waits for alice/db"),
            ("a.toml", SHOP.replace("/srv", "/$ROOT"), "line 3: path: $ROOT is not expanded"),
            ("a.toml", "#".repeat(2 << 20), "a.toml must be a regular file of at most 1 MiB"),
            ("a.toml", format!("a = [{}]", "1,".repeat(10_000)), "cannot check a fleet configuration with more than"),
            ("apps/a.toml", SHOP.to_owned(), "apps/a.toml is in a subdirectory"),
        ] {
            workspace.write(&format!("fleet/{name}"), text);
            workspace.refuses("push fleet --dry-run --json", reason);
            workspace.run("push fleet --dry-run --exclude a.toml");
            fs::remove_file(workspace.path("fleet").join(name)).unwrap();
        }

        workspace.refuses("push fleet --dry-run --exclude empty.toml", "no *.toml file");
        std::os::unix::fs::symlink("empty.toml", workspace.path("fleet/link.toml")).unwrap();
        workspace.refuses("push fleet --dry-run", "link.toml must be a regular file");
        let single = fleet.request(Method::PUT, "/names/fleet?dry_run=true").body(SHOP).send().await.unwrap();
        assert_eq!(single.status(), StatusCode::UNPROCESSABLE_ENTITY);
        assert_eq!(workspace.json::<Value>("ls"), json!([]));
    }
}
