//! Policies, promotion, aborts, and the ways to bypass or end a rollout.

use std::fs;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::publication::{PublishOut, PushReport};
use grapevine_control::wire::rollout::StagesState;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::{eventually, wait_for_content};
use reqwest::{Method, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

use crate::content::random_bytes;
use crate::staged::Web;

#[tokio::test]
async fn candidate_passes_its_stages_before_anything_else_sees_it() {
    let fleet = Fleet::cluster(1, &[]);
    let web = Web::start(&fleet, 3, "1m", "").await;
    let mirror = fleet.peer("mirror", &["--export", web.workspace.path("mirror").to_str().unwrap()]);
    fleet.wait_for_machine("mirror", MachineState::Online).await;
    web.workspace.write("site/large", random_bytes(1, 3 << 20));
    web.push("good", " --wait 1m", 0);
    web.take_reloads();
    web.workspace.run("policy site --stages 1,pause --max-parallel 2 --soak 200ms");
    let exported = fs::read(web.workspace.path("mirror/alice/site")).unwrap();

    let started = web.push("new", "", 3);
    assert!(started.stderr.contains("the stages do not cover mirror"), "{started:?}");
    let paused = web.wait_for_state(&fleet, StagesState::Paused).await;
    assert_eq!(
        (paused.stage, paused.healthy, paused.version, web.pages()),
        (2, 1, 3, ["new", "good", "good"].map(String::from).into())
    );
    let status = web.workspace.expect(1, "status site").stdout;
    assert!(
        status.contains("v2 on 2\nsite: stage 2 of 3: passed on 1 of 3 machines; paused because the policy waits"),
        "{status}"
    );
    let files: Vec<FileOut> = fleet.get("/files").await;
    assert_eq!(files.iter().map(|file| file.version).collect::<Vec<_>>(), [2]);
    assert!(fs::read(web.workspace.path("mirror/alice/site")).unwrap() == exported);
    assert_eq!(mirror.process().count("candidate"), 0);
    assert_eq!(web.machines[0].process().count("has not been published"), 0);

    web.workspace.run("rollout resume site");
    let report: PushReport = web.workspace.json("push site --wait 1m");
    let rollout = report.wait.unwrap();
    assert_eq!((rollout.version, rollout.done, rollout.complete), (3, 5, true));
    let mut reloads = web.take_reloads();
    reloads[1..].sort();
    assert_eq!(reloads, ["web-1 new", "web-2 new", "web-3 new"]);
    assert!(fs::read(web.workspace.path("mirror/alice/site")).unwrap() != exported);
    web.workspace.refuses("rollout abort site", "no open staged rollout");
    assert_eq!(web.workspace.run("rollout resume site"), "site: promoted to v3\n");

    web.workspace.run("rollback site --detach");
    web.workspace.refuses("rollout resume site", "no open staged rollout");
}

#[tokio::test]
async fn bad_candidate_reaches_one_machine_and_no_newcomer() {
    let mut fleet = Fleet::cluster(0, &[]);
    let web = Web::start(&fleet, 3, SHORT_TIMEOUT, "--max-parallel 3 --soak 0").await;
    let report = web.push("bad", " --wait 1m", 1).stdout;
    assert!(report.starts_with("site: stage 1 of 2: web-1 failed: health: connection refused\n"), "{report}");
    assert!(report.ends_with("site: aborted; all 3 machines are on v1\n"), "{report}");
    assert_eq!(web.take_reloads(), ["web-1 bad", "web-1 good"]);
    assert_eq!(
        web.workspace.expect(1, "status site").stdout,
        format!("site: healthy on 3 of 3 machines\nruns: v1 on 3\n{report}")
    );
    let metrics = fleet.get_response("/metrics").await.text().await.unwrap();
    assert!(metrics.contains("grapevine_staged_rollouts{state=\"aborted\"} 1\n"), "{metrics}");
    // A client of release 0.2.0 polls this route, and must see a failure.
    let candidate: DeliveryOut = fleet.get(&format!("/files/{}/rollout?version=2&wait=1s", web.file.id)).await;
    assert_eq!((candidate.counts.failed, candidate.expected, candidate.complete), (1, 1, false));
    let blobs = |dir: &std::path::Path| {
        dir.join("contents").read_dir().unwrap().filter(|entry| entry.as_ref().unwrap().file_name().len() == 64).count()
    };
    eventually("the machine deletes the candidate", async || blobs(web.machines[1].dir()) == 1).await;
    assert!(web.workspace.run("diff site").contains("from v1 to v2: 1 changed\n"));
    web.workspace.run("rollback site");
    eventually("the server deletes the candidate", async || blobs(fleet.server.dir()) == 1).await;

    let dir = fleet.peer_dir();
    fleet.server.stop();
    let _newcomer =
        Node::peer(dir, "web-4", &["--peer", &web.machines[0].addr, &web.deployment("web-4", SHORT_TIMEOUT).flag()]);
    wait_for_content(&web.workspace.path("web-4/live/page"), "good").await;
    fleet.server.restart();
    web.push("good", " --wait 1m", 0);
    web.workspace.run("status site --wait 1m");
}

/// Sends SIGINT after the first line of progress.
fn interrupt_when_waiting(mut child: std::process::Child) -> Outcome {
    use std::io::Read as _;
    let mut byte = [0];
    while byte != *b"\n" {
        child.stderr.as_mut().unwrap().read_exact(&mut byte).unwrap();
    }
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    child.wait_with_output().unwrap().into()
}

#[tokio::test]
async fn every_upload_route_obeys_the_policy() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.refuses("policy app", "no file or policy named app");
    let file = fleet.upload("app", b"one").await;
    for (flags, reason) in
        [("--stages 2,1", "cumulative"), ("--stages 0", "invalid stage"), ("--max-parallel 0", "at least 1")]
    {
        workspace.refuses(&format!("policy app {flags}"), reason);
    }
    workspace.run("policy app --stages pause,25%");
    assert_eq!(
        workspace.run("policy app --soak 2m"),
        "app: --stages pause,25%,100% --max-parallel 1 --max-failures 0 --soak 2m\n"
    );
    workspace.write("app", "two");
    workspace.refuses("push app", "no online machine");

    let _web = fleet.peer("web", &["--deploy", &format!("alice/app={}", workspace.path("live").display())]);
    workspace.run("status app --wait 1m");
    // A machine reports its files before it offers to take part in rollouts.
    let can_stage = async || fleet.post("/checks/app").await.status().is_success();
    eventually("the machine can try a candidate", can_stage).await;
    let replace = |query: &str| {
        let request = fleet.request(Method::PUT, &format!("/files/{}{query}", file.id));
        request.header("If-Match", "\"1\"").multipart(form("app", b"three"))
    };
    for request in [fleet.request(Method::PUT, "/names/app").body("two"), replace("")] {
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), StatusCode::ACCEPTED);
        assert_eq!(response.headers()["location"], format!("/files/{}/stages", file.id));
        assert_eq!(response.json::<PublishOut>().await.unwrap().stages.unwrap().base_version, 1);
        assert_eq!(fleet.download(&file.id).await, b"one");
    }
    assert_eq!(replace("?now=true").send().await.unwrap().status(), StatusCode::OK);
    wait_for_content(&workspace.path("live"), "three").await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn abort_another_push_and_a_bypass_each_end_a_rollout() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, "1m", "--stages 1,pause --soak 0").await;
        let waiting = web.start_push("new 1");
        web.wait_for_state(&fleet, StagesState::Paused).await;
        let interrupted = web.workspace.command("status site --wait 1m").spawn().unwrap();
        let interrupted = interrupt_when_waiting(interrupted);
        assert_eq!(interrupted.status, Some(130));
        assert!(interrupted.stderr.contains("the rollout continues"), "{interrupted:?}");
        web.workspace.run("rollout abort site");
        let aborted = Outcome::from(waiting.wait_with_output().unwrap());
        assert_eq!(
            (aborted.status, web.take_reloads()),
            (Some(1), vec!["web-1 new 1".to_owned(), "web-1 good".to_owned()])
        );

        let waiting = web.start_push("new 2");
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.push("new 3", " --detach", 0);
        assert_eq!(waiting.wait_with_output().unwrap().status.code(), Some(4));
        web.wait_for_state(&fleet, StagesState::Paused).await;
        assert_eq!(web.pages(), ["new 3", "good"]);

        web.push("urgent", " --now --wait 1m", 0);
        assert_eq!(web.pages(), ["urgent"; 2]);
        web.push("new 4", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.run("rollback site --wait 1m");
        assert_eq!(web.pages(), ["urgent"; 2]);
        web.wait_for_state(&fleet, StagesState::Superseded).await;
        let repeated = web.workspace.expect(0, "rollback site").stderr;
        assert_eq!(web.pages(), ["urgent"; 2]);
        web.workspace.run(crate::hints::hint(&repeated, "rollback").strip_prefix("grapevine ").unwrap());
        assert_eq!(web.pages(), ["good"; 2]);

        web.workspace.run("policy site --clear");
        let default = "site: --stages 1,100% --max-parallel 25% --max-failures 0 --soak 10s\n\
                       site: the policy is that of its deployment\n";
        assert_eq!(web.workspace.run("policy site"), default);
    }

    #[tokio::test]
    async fn deleting_the_name_ends_its_rollout() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, "1m", "--stages 1,pause --soak 0").await;
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.run("rm site --force");
        web.wait_for_pages(&["good", "good"]).await;
        let metrics = fleet.get_response("/metrics").await.text().await.unwrap();
        let counts: Vec<_> = metrics.lines().filter(|line| line.starts_with("grapevine_staged_rollouts{")).collect();
        assert!(counts.len() == 3 && counts.iter().all(|line| line.ends_with(" 0")), "{counts:?}");
    }
}
