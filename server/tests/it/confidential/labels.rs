//! The labels of machines.

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::{Fleet, cluster_command};

use crate::support::roster::wait_until_saved;

#[tokio::test(flavor = "multi_thread")]
async fn labels_are_listed_filtered_and_kept_by_renewal() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let mut db = fleet.new_machine("db-1").labels("role=db,env=prod").start().await;
    let _web = fleet.new_machine("web-1").labels("role=web,env=prod").start().await;
    let machines = workspace.run("machines --label env=prod --label role=db");
    assert!(machines.contains("env=prod,role=db") && !machines.contains("web-1"), "{machines}");
    let members = cluster_command(fleet.server.dir(), &["members", "--label", "role=web"]);
    assert!(members.lines().count() == 1 && members.contains("env=prod,role=web"), "{members}");

    wait_until_saved(&fleet, "db-1").await;
    let ca = fleet.server.dir().display();
    workspace.refuses(&format!("cluster label db-1 role=db --data-dir {}", db.dir().display()), "CA key");
    assert!(workspace.expect(2, &format!("cluster label db-1 role --data-dir {ca}")).stderr.contains("KEY=VALUE"));
    workspace.run(&format!("cluster label db-1 tier=gold --data-dir {ca}"));
    db.stop();
    cluster_command(db.dir(), &["renew", &fleet.server.addr]);
    assert!(cluster_command(db.dir(), &["status"]).contains("env=prod,role=db,tier=gold"));
}
