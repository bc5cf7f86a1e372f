//! Machines find sources that are not their neighbours.

use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::wait::{eventually, wait_for_content};

use crate::swarm::App;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn newcomers_find_the_only_holder_while_the_server_is_down() {
        let mut fleet = Fleet::cluster(0, &[]);
        let app = App::new(&fleet);
        let others: Vec<_> =
            (0..8).map(|number| fleet.peer(&format!("other-{number}"), &["--content", "*.txt"])).collect();
        let _holder = Node::peer(fleet.enrol(&["--label", "role=db"]), "holder", &["--content", "*.conf,app"]);
        app.wait_for_details("holder").await;
        app.workspace.write("app/page", "secret");
        app.workspace.write("site.conf", "public");
        app.workspace.run("push app --readers role=db --wait 1m");
        app.workspace.run("push site.conf --wait 1m");
        let [deployer, exporter] = [fleet.enrol(&["--label", "role=db"]), fleet.enrol(&[])];
        let deployment = app.deployment("new");
        let App { workspace, .. } = app;
        fleet.server.kill();

        let export = workspace.path("export");
        let _deployer = Node::peer(deployer, "new", &["--peer", &others[0].addr, &deployment.flag()]);
        let flags = ["--peer", &others[1].addr, "--content", "site.*", "--export", export.to_str().unwrap()];
        let _exporter = Node::peer(exporter, "export", &flags);
        wait_for_content(&workspace.path("new/live/page"), "secret").await;
        wait_for_content(&export.join("alice/site.conf"), "public").await;
    }

    /// Nothing listens at the address that the server announces. There are more machines than it has neighbours, and each
    /// wants a name of its own.
    #[tokio::test(flavor = "multi_thread")]
    async fn machines_enrol_report_and_download_through_a_forward() {
        let [closed] = free_ports();
        let fleet = Fleet::cluster(0, &["--advertise", &format!("127.0.0.1:{closed}")]);
        let forward = format!("127.0.0.1:{}", Proxy::start(fleet.server.port).port);
        let app = App::new(&fleet);
        let names: Vec<_> = (0..9).map(|number| format!("name-{number}")).collect();
        let start = |name: &String| {
            let output = cluster_command(fleet.server.dir(), &["invite", "--address", &forward, "--label", "site=far"]);
            let deployment = format!("alice/{name}={}", app.workspace.path(&format!("live/{name}")).display());
            let flags = ["--invitation", output.split_whitespace().nth(3).unwrap(), "--deploy", &deployment];
            Node::peer(tempfile::tempdir().unwrap(), name, &flags)
        };
        let _machines: Vec<_> = names.iter().map(start).collect();
        eventually("every machine reports", async || fleet.machines().await.iter().all(|it| it.last_seen.is_some()))
            .await;
        for (name, flags) in names.iter().zip(["", " --readers site=far"].into_iter().cycle()) {
            for version in ["one", "two"] {
                app.workspace.write(name, format!("{name} {version}"));
                app.workspace.run(&format!("push {name} --wait 1m{flags}"));
                assert_eq!(app.workspace.read(&format!("live/{name}")), format!("{name} {version}"));
            }
        }
    }
}
