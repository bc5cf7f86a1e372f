//! Each request is recorded, its command waits for the outcome, and nothing that happens later changes that.

use std::fs;

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::notification::NotifyEvent;
use grapevine_control::wire::operation::Operation;
use grapevine_control::wire::operation_status::OperationOut;
use grapevine_testbed::client::Outcome;
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::node::Node;
use grapevine_testbed::process::timers_divided_by;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use serde_json::Value;
use shared::wire::fleet::MachineState;

use super::Shop;
use crate::support::app::assert_problem;
use crate::support::receiver::Receiver;

impl Shop {
    /// Returns the ID of the operation.
    fn detach(&self, args: &str) -> String {
        self.workspace.run(&format!("{args} --detach")).trim().to_owned()
    }

    fn status(&self, args: &str) -> Outcome {
        self.workspace.command(&format!("status{args}")).output().unwrap().into()
    }
}

/// Returns `USER CHANGE: OUTCOME` for each operation of the service, oldest first.
async fn story(fleet: &Fleet) -> Vec<String> {
    let operations: Vec<Operation> = fleet.get("/operations?service=shop").await;
    let tell = |it: &Operation| format!("{} {}: {}", it.user.as_ref().unwrap(), it.change(false), it.outcome.word());
    operations.iter().rev().map(tell).collect()
}

/// The server has `receiver`.
pub(crate) async fn each_request_is_awaited_and_keeps_its_outcome(fleet: &mut Fleet, receiver: &Receiver) {
    let mut shop = Shop::start(fleet, [&["code"]; 2]).await;
    for page in ["first", "second"] {
        shop.workspace.write("code/page", page);
        shop.workspace.run(&format!("push code -m {page}-commit"));
        assert_eq!(shop.pages(), [page; 2]);
    }

    shop.workspace.run("push code");
    let both = [(); 2].map(|()| shop.workspace.command("rollback code").spawn().unwrap());
    for outcome in both.map(|child| Outcome::from(child.wait_with_output().unwrap())) {
        assert!(outcome.status == Some(0) && outcome.stderr.contains(" v1 \"first-commit\""), "{outcome:?}");
    }
    shop.expect(0, "status code", "v3 \"first-commit\"");
    let message = receiver.expect(&[NotifyEvent::Promoted, NotifyEvent::Operation]).await.text;
    assert!(message.contains("rollback to alice/code v1, as alice/code v3 by alice has succeeded"), "{message}");

    shop.expect(0, "restart shop --now --user bob", "restarted on 2 of 2 machines");
    let message = receiver.expect(&[NotifyEvent::Promoted, NotifyEvent::Operation, NotifyEvent::Operation]).await.text;
    assert!(message.starts_with("Service shop: The restart (--now) by bob has succeeded"), "{message}");

    shop.workspace.write("code/page", "broken");
    shop.expect(1, "push code", "aborted");

    // The last machine in service must wait.
    shop.expect(0, "machines drain web-1", "web-1: drained");
    let drain = shop.detach("machines drain web-2");
    shop.expect(1, &format!("status --operation {drain}"), "drain of web-2 by alice: open");
    shop.expect(1, &format!("status {drain}"), "drain of web-2 by alice: open");
    shop.expect(0, "machines undrain web-2", "web-2: undrained");
    shop.expect(4, &format!("status --operation {drain} --wait"), "superseded");

    shop.peers[1].kill();
    fleet.server.stop();
    fleet.server.restart();
    fleet.wait_for_machine("web-1", MachineState::Online).await;
    shop.expect(1, "status shop", "aborted");
    shop.workspace.run("machines hold web-2 --user carol");
    shop.workspace.run("policy code --soak 1s");
    shop.workspace.run("machines forget web-2");

    let expected = [
        "alice update to v1: succeeded",
        "alice rollout of v2: succeeded",
        "alice update to v2 (repeated): succeeded",
        "alice rollback to v1, as v3: succeeded",
        "bob restart (--now): succeeded",
        "alice rollout of v4: aborted",
        "alice drain of web-1: succeeded",
        "alice drain of web-2: superseded",
        "alice undrain of web-2: succeeded",
        "carol hold of web-2: succeeded",
        "alice change of the policy: succeeded",
    ];
    assert_eq!(story(fleet).await, expected);
    let history = shop.workspace.run("history shop");
    assert!(history.lines().any(|it| it.contains("bob") && it.contains("restart (--now)")), "{history}");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_awaited_and_keep_their_outcomes() {
    let receiver = Receiver::start().await;
    each_request_is_awaited_and_keeps_its_outcome(&mut Fleet::open(0, &["--notify", &receiver.url]), &receiver).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_that_would_deploy_nothing_or_the_wrong_thing_fail() {
    let fleet = Fleet::open(1, &[]);
    let shop = Shop::start(&fleet, [&["code", "env"]; 2]).await;
    shop.workspace.write("env", "A=1");
    shop.workspace.run("push env");
    shop.push("code", "good");

    shop.workspace.write("cdoe/page", "bad");
    shop.expect(1, "push cdoe", "did you mean alice/code?");
    shop.workspace.run("push cdoe --detach");
    shop.workspace.run("push cdoe --min 1");

    shop.workspace.run("promote cdoe code");
    shop.workspace.run("rollback code");
    shop.workspace.refuses("promote cdoe code", "--again");
    shop.workspace.run("promote cdoe code --again");
    assert_eq!(shop.pages(), ["bad"; 2]);

    let env = shop.workspace.json::<Vec<VersionOut>>("history env").remove(0).file.id;
    let by_id = |query: &str| fleet.request(Method::PUT, &format!("/files/{env}{query}")).header("If-Match", "\"1\"");
    for (request, expected, advice) in [
        (fleet.request(Method::PUT, "/names/code").body("an archive"), 409, "publish the directory itself"),
        (by_id("").multipart(form("env", b"")), 422, "allow_empty"),
        (fleet.request(Method::POST, "/files").multipart(form("env", b"A=2")), 409, "PUT /names/env"),
    ] {
        let response = request.send().await.unwrap();
        let status = response.status();
        let problem = response.text().await.unwrap();
        assert!(status == expected && problem.contains(advice), "{status}: {problem}");
    }
    assert_problem(fleet.get_response("/operations/op-1").await, 404, "not-found").await;
    assert_eq!(shop.latest(), 4);
    by_id("?allow_empty=true").multipart(form("env", b"")).send().await.unwrap().error_for_status().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn history_of_a_service_that_is_named_after_an_artifact_has_the_others_too() {
    let fleet = Fleet::open(0, &[]);
    let shop = Shop::start(&fleet, [&["shop", "env"]; 2]).await;
    shop.push("env", "settings");
    shop.push("shop", "code");

    let history = shop.workspace.run("history shop");
    for change in ["update to alice/env v1", "update to alice/shop v1"] {
        assert_eq!(history.matches(change).count(), 1, "{history}");
    }
    shop.expect(2, "status op-1", "no visible operation has the ID op-1; `grapevine history` lists");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn wait_ends_at_a_pause_and_without_progress() {
        let fleet = Fleet::open(0, &[]);
        let mut shop = Shop::start(&fleet, [&["code"]; 2]).await;
        shop.push("code", "one");
        shop.workspace.run("policy code --stages 1,pause --soak 0");
        shop.workspace.write("code/page", "two");
        shop.expect(3, "push code", "grapevine rollout resume code");

        let push = shop.detach("push code");
        shop.workspace.run("rollout resume code");
        let OperationOut { operation, facts, .. } = shop.workspace.json(&format!("status --operation {push} --wait"));
        assert_eq!((operation.outcome.word(), operation.done, facts.unwrap().total()), ("succeeded", 2, 2));

        shop.peers[1].kill();
        let stalled = shop.workspace.command("restart shop").envs([timers_divided_by(100)]).output().unwrap();
        let Outcome { status, stderr, .. } = stalled.into();
        assert!(status == Some(3) && stderr.contains("without progress"), "{stderr}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn fleet_that_hangs_after_a_rollback_gets_the_command_that_helps() {
        let fleet = Fleet::open(0, &[]);
        let mut shop = Shop::start_with(&fleet, [&["code"]; 2], &[timers_divided_by(10)]).await;
        shop.push("code", "good");
        shop.push("code", "bad");
        shop.workspace.run("rollback code");

        shop.workspace.write("sick", "");
        eventually("both machines are unhealthy", async || shop.status(" code").stdout.contains("2 unhealthy")).await;
        shop.expect(1, "rollback code --now --wait 1h", "run `grapevine restart shop --now`");
        for args in ["", " shop", " code"] {
            let Outcome { status, stdout, .. } = shop.status(args);
            assert!(status == Some(1) && stdout.lines().next().unwrap().contains("unhealthy"), "{args}: {stdout}");
        }
        shop.expect(0, "history code", "2 went live, 2 unhealthy later");
        assert_eq!(story(&fleet).await[2], "alice rollback to v1, as v3: succeeded");

        fs::remove_file(shop.workspace.path("sick")).unwrap();
        shop.workspace.run("restart shop --now");
        shop.workspace.run("status code --wait 1m");

        shop.peers.iter_mut().for_each(Node::kill);
        eventually("dead machines are no success", async || shop.status(" code").status == Some(1)).await;
        shop.workspace.run("status code --version 3");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn audit_log_has_the_operation_and_its_hurry() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, [&["code"]; 2]).await;
        shop.push("code", "good");
        let manage = |args: &str| shop.workspace.run(&format!("{args} --data-dir {}", fleet.server.dir().display()));
        manage("user add alice --role admin");
        let token = manage("token create alice");
        eventually("the API is closed", async || fleet.get_response("/operations").await.status() == 401).await;

        for (flags, is_now) in [("", false), (" --now", true)] {
            let mut restart = shop.workspace.command(&format!("restart shop --json{flags}"));
            let stdout = restart.env("GRAPEVINE_TOKEN", token.trim()).output().unwrap().stdout;
            let service: Value = serde_json::from_slice(&stdout).unwrap();

            let log = fs::read_to_string(fleet.server.dir().join("audit.log")).unwrap();
            let entry: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
            assert!(entry["operation"].is_string() && entry["operation"] == service["operation"], "{entry}");
            assert_eq!(entry["now"] == true, is_now, "{entry}");
        }
    }
}
