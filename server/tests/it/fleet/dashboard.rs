//! Healthy and broken fleets, for which the API and the dashboard must show the same, true status.

use grapevine_base::log_lines::LISTENING;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::fleet::{FailingHook, Fleet, cluster_command, form, states};
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::{Process, forwarded};
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::eventually;
use serde_json::json;
use shared::wire::accounts::UserRole;
use shared::wire::condition::Condition;
use shared::wire::event::PeerState;
use shared::wire::fleet::MachineState;
use shared::wire::fleet::RolloutState::{Done, Failed, Fetching, Offline};
use shared::wire::rest::{FileOut, HoldersOut, TopologyOut};

use crate::access::add_user_with_token;
use crate::support::browser::Browser;

const MARKUP: &str = "<b id=injected>";

/// Opens the dashboard as the owner of the uploads, and waits for `headline`.
async fn open(fleet: &Fleet, headline: &str) -> Browser {
    let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
    browser.switch_user("alice").await;
    browser.wait_for_text("headline", headline).await;
    browser
}

async fn navigate(browser: &Browser, fragment: &str) {
    browser.eval(&format!("location.hash = {}", json!(fragment))).await.unwrap();
}

/// Waits until the visible rollout table lists the same machines and states as `rollout`, in the same order.
async fn wait_for_table(browser: &Browser, rollout: &DeliveryOut) {
    let script = format!(
        "const rows = [...document.querySelectorAll('table.rollout tr[data-state]')].filter(row => row.checkVisibility());
         return JSON.stringify(rows.map(row => [row.cells[0].textContent, row.dataset.state])) === JSON.stringify({})",
        json!(states(rollout))
    );
    browser.wait_until(&script).await;
    browser.wait_for_text("rollout", &rollout.counts.to_string()).await;
}

/// Checks the only file's ripple, its row in the file list and its rollout table, which stays open.
async fn check_views(browser: &Browser, rollout: &DeliveryOut, summary: &str, verdict: &str) {
    assert_eq!((rollout.counts.to_string().as_str(), rollout.complete), (summary, verdict == "complete"));
    navigate(browser, "#ripple").await;
    browser.wait_for_text("file-way", summary).await;
    browser.wait_for_attribute("[data-testid='file-way'] .verdict", "data-state", verdict).await;
    browser.screenshot(&format!("fleet {} of {}.png", rollout.done, rollout.expected)).await;
    browser.open_view("files").await;
    browser.wait_for_text("file-reach", summary).await;
    browser.wait_for_attribute("[data-testid='file-reach']", "data-status", verdict).await;
    navigate(browser, &format!("#rollout/{}", rollout.id)).await;
    wait_for_table(browser, rollout).await;
}

/// Waits until `/ready`, which must keep succeeding, has or lacks `condition`.
async fn wait_for_condition(fleet: &Fleet, condition: Condition, is_raised: bool) {
    let matches = |ready: &ReadyOut| ready.conditions.iter().any(|raised| raised.name == condition) == is_raised;
    fleet.wait_for("/ready", matches).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn healthy_processes_are_all_online_and_done_with_their_times() {
        let fleet = Fleet::cluster(0, &[]);
        let mut peers = fleet.peers(8).await;
        let browser = open(&fleet, "8 of 8 machines online").await;
        let file = fleet.upload("app.conf", b"workers = 4").await;
        let rollout: DeliveryOut = fleet.get(&format!("/files/{}/rollout?wait=50s", file.id)).await;
        for machine in &rollout.machines {
            let times = [machine.announced_ms, machine.stored_ms, machine.done_ms];
            assert!(times[0].is_some() && times.is_sorted() && machine.from.is_some(), "{machine:#?}");
        }
        let meta: FileOut = fleet.get(&format!("/files/{}/meta", file.id)).await;
        assert_eq!((meta.peers_reached, meta.peers_holding), (Some(8), Some(8)));
        let holders: HoldersOut = fleet.get(&format!("/files/{}/holders", file.id)).await;
        assert_eq!(holders.holders.iter().filter(|holder| holder.name.is_some()).count(), 8);
        check_views(&browser, &rollout, "8 of 8 machines done", "complete").await;
        let times = "[...document.querySelectorAll('table.rollout [data-label=Done]')]";
        browser.wait_until(&format!("return {times}.filter(cell => /\\d/.test(cell.textContent)).length === 8")).await;

        // More machines than the server's origin peer can have as neighbours.
        peers.extend((1..=6).map(|number| fleet.peer(&format!("db-{number}"), &[])));
        let rollout = fleet.wait_for_rollout(&file, |rollout| rollout.done == 14).await;
        wait_for_table(&browser, &rollout).await;
        fleet.wait_for_machines(|all| all.iter().map(|machine| machine.state).eq([MachineState::Online; 14])).await;
        let remote =
            |topology: &TopologyOut| topology.peers.iter().filter(|peer| peer.state == PeerState::Remote).count();
        fleet.wait_for("/topology", |topology| remote(topology) == 14).await;
        browser.wait_for_text("headline", "14 of 14 machines online").await;
        browser.open_view("machines").await;
        browser.wait_for_count("table.machines tr[data-state='online']", 14).await;
        assert_eq!(browser.console_errors().await, [""; 0]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rabbitmq_walkthrough_shows_three_named_peers_and_the_bridge() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let broker = ["--amqp-url", &rabbit.url(), "--queue", "walkthrough"];
        let mut fleet = Fleet::open(0, &[&["--no-bridge"], &broker[..]].concat());
        let ports: [u16; 3] = free_ports();
        let [first, second, _] = ports.map(|port| format!("127.0.0.1:{port}"));
        let mut peers = Vec::new();
        for (port, [flag, value]) in
            ports.iter().zip([["--inject", "track_a:1"], ["--peer", &first], ["--peer", &second]])
        {
            let peer = Process::start(&["peer", "--port", &port.to_string(), flag, value]);
            peer.wait_for_log(LISTENING);
            peers.push(peer);
        }
        let bridge = Process::start(&[&["bridge", "--peer", &first], &broker[..]].concat());
        let browser = open(&fleet, "Not linked to any machines").await;
        browser.wait_for_text("link-help", "serve --peer").await;

        fleet.server.stop();
        fleet.server.restart_with(&["--peer", &first]);
        browser.wait_for_text("headline", "3 of 3 machines online").await;
        let file = fleet.upload("README.md", b"hello").await;
        bridge.wait_for_log(forwarded(&file.id));
        let rollout = fleet.wait_for_rollout(&file, |rollout| rollout.complete).await;
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        for name in ports.map(|port| format!("{}:{port}", host.trim())) {
            assert!(states(&rollout).contains(&(&name, Done)), "no {name} in {rollout:#?}");
            browser.wait_for_text("peer-row", &name).await;
        }
        assert!(rollout.machines.iter().all(|machine| machine.held_bytes == Some(0)), "{rollout:#?}");
        browser
            .wait_until("return /external bridge/i.test(document.querySelector('[data-testid=parts]').textContent)")
            .await;
        check_views(&browser, &rollout, "3 of 3 machines done", "complete").await;
        browser.wait_for_text("rollout", "holds no bytes").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn upload_after_most_machines_were_killed_is_an_alarm() {
        let fleet = Fleet::cluster(1, &[]);
        let mut peers = fleet.peers(8).await;
        let browser = open(&fleet, "9 of 9 machines online").await;
        peers.iter_mut().for_each(Node::kill);
        let file = fleet.upload("app.conf", b"workers = 4").await;
        let rollout = fleet.wait_for_rollout(&file, |rollout| (rollout.done, rollout.counts.offline) == (1, 8)).await;
        wait_for_condition(&fleet, Condition::MachinesOffline, true).await;

        browser.wait_for_text("headline", "1 of 9 machines online").await;
        browser.wait_for_attribute("header", "data-tone", "alarm").await;
        check_views(&browser, &rollout, "1 of 9 machines done, 8 offline", "alarm").await;
        browser.open_view("machines").await;
        browser.wait_for_count("table.machines tr[data-state='offline']", 8).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_problem_is_named_and_explained_until_it_is_repaired() {
        let fleet = Fleet::cluster(0, &[]);
        let (name, output) = (format!("hook{MARKUP}"), format!("bad directive {MARKUP}"));
        let hook = FailingHook::new(&format!("{}{output}", "earlier output\n".repeat(10_000)));
        let mut failing = fleet.peer(&name, &hook.flags());
        let [mut full, silent, mut stopped, mut slow] =
            ["full", "silent", "stopped", "slow"].map(|name| fleet.peer(name, &[]));
        for (peer, flags) in [(&mut full, ["--keep-free", "1000000GiB"]), (&mut slow, ["--download-limit", "4KiB"])] {
            peer.stop();
            peer.restart_with(&flags);
        }
        let browser = open(&fleet, "5 of 5 machines online").await;
        stopped.stop();
        // Like a machine that lost power, a suspended process does not close its connections.
        silent.process().freeze();
        let mut content = vec![0; 4 << 20];
        getrandom::fill(&mut content).unwrap();
        let file = fleet.upload("release.tar", &content).await;

        let expected =
            [("full", Failed), (&name, Failed), ("silent", Offline), ("stopped", Offline), ("slow", Fetching)];
        let rollout = fleet.wait_for_states(&file, &expected).await;
        check_views(&browser, &rollout, "0 of 5 machines done, 2 failed, 2 offline, 1 fetching", "alarm").await;
        for (machine, reason) in rollout.machines.iter().zip(["disk", &output, "last seen", "stopped", "limited to"]) {
            let text = machine.error.as_ref().unwrap_or(&machine.detail);
            assert!(text.contains(reason) && text.len() <= shared::wire::status::MAX_TEXT_BYTES, "{machine:#?}");
            browser.wait_for_text("rollout", reason).await;
        }
        wait_for_condition(&fleet, Condition::RolloutFailed, true).await;
        browser.wait_for_text("headline", " needs attention").await;
        for (view, testid) in [("live", "peer-row"), ("machines", "machines")] {
            browser.open_view(view).await;
            browser.wait_for_text(testid, &name).await;
            assert_eq!(browser.eval("return document.querySelectorAll('#injected').length").await, Ok(json!(0)));
        }

        navigate(&browser, &format!("#rollout/{}", file.id)).await;
        wait_for_table(&browser, &rollout).await;
        hook.repair();
        silent.process().thaw();
        stopped.restart();
        for peer in [&mut failing, &mut full, &mut slow] {
            peer.stop();
            peer.restart();
        }
        let rollout = fleet.wait_for_rollout(&file, |rollout| rollout.done == 5).await;
        assert!(rollout.machines.iter().all(|machine| machine.error.is_none()), "{rollout:#?}");
        wait_for_table(&browser, &rollout).await;
        wait_for_condition(&fleet, Condition::RolloutFailed, false).await;
        wait_for_condition(&fleet, Condition::MachinesOffline, false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_those_who_see_a_name_learn_that_a_machine_runs_it() {
        let dir = tempfile::tempdir().unwrap();
        let [alice, bob] = ["alice", "bob"].map(|name| add_user_with_token(dir.path(), name, UserRole::User));
        cluster_command(dir.path(), &["init"]);
        let fleet = Fleet::start(dir, true, 0, &[]);
        let target = tempfile::tempdir().unwrap();
        let _machine = fleet.peer("web-1", &["--deploy", &format!("alice/site={}/live", target.path().display())]);
        let client = reqwest::Client::new();
        let upload = client.post(format!("{}/files", fleet.url)).bearer_auth(&alice).multipart(form("site", b"one"));
        upload.send().await.unwrap().error_for_status().unwrap();

        let machine = async |token: &str| {
            let response = client.get(format!("{}/machines", fleet.url)).bearer_auth(token).send().await.unwrap();
            response.json::<serde_json::Value>().await.unwrap()[0].clone()
        };
        let expected = json!([{"name": "alice/site", "version": 1, "candidate": false}]);
        eventually("the owner sees the release", async || machine(&alice).await["runs"] == expected).await;
        let redacted = machine(&bob).await;
        assert!(redacted["name"] == "web-1" && redacted.get("runs").is_none(), "{redacted}");
    }
}
