//! Notifications, metrics, history and `status` while machines and services come and go.

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::notification::NotifyEvent::{MachinesOffline, MachinesOnline, Promoted};
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::timers_divided_by;
use shared::wire::fleet::MachineState;

use super::Site;
use crate::monitoring::Ops;
use crate::support::receiver::Receiver;

fn define_shop(site: &Site, keys: &str) {
    let keys = format!("timeout = '{SHORT_TIMEOUT}'\npolicy = {{ soak = '0s', max-parallel = 1 }}\n{keys}");
    let steps = ["reload", "health", "drain", "undrain"];
    site.workspace.write("fleet/shop.toml", site.service("shop", &["code", "env"], &steps, &keys));
    site.workspace.run("push fleet --wait 1m");
}

async fn start_shop(fleet: &Fleet, machines: usize) -> Site {
    let site = Site::start(fleet, machines).await;
    define_shop(&site, "");
    site.push("code", "one", " --wait 1m", 0);
    site.push("env", "red", " --wait 1m", 0);
    site.workspace.run("status --wait 1m");
    site
}

#[tokio::test(flavor = "multi_thread")]
async fn set_is_announced_once_with_a_link_to_its_first_name() {
    let receiver = Receiver::start().await;
    let fleet = Fleet::cluster(0, &["--notify", &receiver.url]);
    let site = start_shop(&fleet, 1).await;
    site.workspace.write("env/page", "blue");
    site.push("code", "two", " --with env=env --wait 1m", 0);

    let sentence = "Service shop: alice/code v2 (with alice/env) by alice was promoted";
    assert_eq!(receiver.expect(&[Promoted]).await.text, format!("{sentence} {}/ui/#releases/alice/code", fleet.url));
    site.push("code", "three", " --wait 1m", 0);
    assert_eq!(receiver.expect(&[Promoted, Promoted]).await.version, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_services_and_names_by_their_verdict() {
    let ops = Ops::new();
    let fleet = Fleet::cluster(0, &ops.flags());
    let mut site = Site::start(&fleet, 2).await;
    let expect = async |state: &str, services, names| {
        let series = |family| format!("grapevine_{family}{{state=\"{state}\"}}");
        ops.wait_for_values(&[(&series("services"), services), (&series("deployed_names"), names)]).await;
    };

    define_shop(&site, "");
    site.push("code", "one", " --wait 1m", 0);
    expect("unstarted", 1, 1).await;
    site.push("env", "red", " --wait 1m", 0);
    expect("live", 1, 3).await;
    site.machines[0].kill();
    expect("offline", 1, 3).await;
    expect("live", 0, 0).await;

    let text = ops.get("/metrics").await.text().await.unwrap();
    assert!(["shop", "alice", "web-"].iter().all(|name| !text.contains(name)), "{text}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn dead_machine_is_announced_once_and_a_drained_or_held_one_never() {
        let receiver = Receiver::start().await;
        let mut fleet = Fleet::cluster(0, &["--notify", &receiver.url]);
        fleet.server.variables.push(timers_divided_by(3));
        fleet.server.restart();
        let mut site = start_shop(&fleet, 4).await;
        site.workspace.run("machines drain web-1 --wait 1m");
        site.workspace.run("machines hold web-2");

        site.machines[..3].iter_mut().for_each(Node::kill);
        let lost = receiver.expect(&[MachinesOffline]).await;
        assert_eq!([lost.machines, lost.services], [["web-3"], ["shop"]]);
        let text = "web-3 is offline; other machines still deploy alice/code, alice/env, alice/fleet ";
        assert!(lost.text.starts_with(text), "{}", lost.text);

        site.machines[..3].iter_mut().for_each(Node::restart);
        assert_eq!(receiver.expect(&[MachinesOffline, MachinesOnline]).await.machines, ["web-3"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn halted_version_that_a_fix_overtakes_has_failed_only_where_it_ran() {
        let fleet = Fleet::cluster(0, &[]);
        let site = start_shop(&fleet, 3).await;
        // A first version has no rollout, so it is published although it fails.
        site.workspace.run("rm code --force");
        site.push("code", "bad", " --wait 1m", 1);
        site.push("code", "fixed", " --wait 1m", 0);

        let history: Vec<VersionOut> = site.workspace.json("history code");
        let outcomes: Vec<_> = history.iter().filter_map(|it| it.outcome).map(|it| (it.live, it.failed)).collect();
        assert_eq!(outcomes, [(3, 0), (0, 1)]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn removed_service_is_no_failure_but_a_push_to_it_is_no_success() {
        let mut fleet = Fleet::cluster(0, &[]);
        let site = start_shop(&fleet, 2).await;
        site.push("code", "bad", " --wait 1m", 1);
        define_shop(&site, "removed = true\nstop = 'true'");
        site.wait_for_status("--wait 1s", "1 of 3 files complete, 2 no longer deployed; ").await;

        fleet.server.stop();
        fleet.server.restart();
        site.workspace.run("status --wait 1m");
        assert!(site.workspace.run("status code").starts_with("code v1: no longer deployed on any machine\n"));
        site.workspace.expect(3, "status code --min 1");

        site.push("env", "red", "", 1);
        site.push("env", "blue", "", 1);
        site.workspace.expect(1, "status env");
        site.workspace.expect(1, "status");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn service_whose_machines_are_all_held_or_forgotten_is_not_removed() {
        let fleet = Fleet::cluster(0, &[]);
        let mut site = start_shop(&fleet, 1).await;
        let _other = fleet.new_machine("db").flags(&["--config-from", "alice/fleet"]).start().await;
        site.machines[0].stop();
        fleet.wait_for_machine("web-1", MachineState::Stopped).await;

        for command in ["machines hold web-1", "machines forget web-1"] {
            site.workspace.run(command);
            site.workspace.expect(1, "status code");
            site.workspace.expect(1, "status");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn machine_keeps_its_suffix_and_is_found_without_it_once_that_is_unambiguous() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut machines = [(); 2].map(|()| fleet.peer("web-1", &[]));
        let names = machines.each_ref().map(|machine| format!("web-1:{}", machine.socket_addr().port()));
        for (machine, name) in machines.iter_mut().zip(&names) {
            fleet.wait_for_machine(name, MachineState::Online).await;
            machine.stop();
            fleet.wait_for_machine(name, MachineState::Stopped).await;
        }

        workspace.refuses("machines forget web-1", "did you mean web-1:");
        workspace.run(&format!("machines forget {}", names[0]));
        assert!(workspace.run("machines forget web-1").starts_with(&format!("Forgot machine {} ", names[1])));
    }
}
