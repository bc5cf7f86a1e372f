//! Traffic and staged rollouts between zones.

use std::sync::atomic::{AtomicU64, Ordering};

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::proxy::Interruption;
use grapevine_testbed::wait::{eventually, wait_for};

use crate::monitoring::Ops;
use crate::swarm::{App, PREFETCHED, SENT, SIZE, partial_bytes};

async fn crossed_bytes(listeners: &[Ops], direction: &str) -> f64 {
    let series = format!("grapevine_transfer_cross_zone_bytes_total{{direction=\"{direction}\"}}");
    let mut total = 0.0;
    for ops in listeners {
        total += ops.metrics().await[&series];
    }
    total
}

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_enters_a_zone_and_another_machine_replaces_its_gateway() {
    let server = [Ops::new()];
    let fleet = Fleet::cluster(0, &[&server[0].flags()[..], &["--zone", "home"]].concat());
    let app = App::new(&fleet);
    let listeners = [(); 4].map(|()| Ops::new());
    let mut machines: Vec<(String, Node)> = Vec::new();
    for (number, ops) in listeners.iter().enumerate() {
        let name = format!("far-{number}");
        let node = app.deployer(&name, &[&ops.flags()[..], &["--zone", "Far"]].concat()).await;
        machines.push((name, node));
    }
    let table = app.workspace.run("machines");
    // A note that the name has not been published may follow the zone.
    let in_zone = table.lines().filter(|line| line.split_whitespace().any(|cell| cell == "far"));
    assert!(table.contains("ZONE") && in_zone.count() == 4, "{table}");

    // Until the census has spread, several machines consider themselves the gateway.
    let seed = AtomicU64::new(0);
    let size = f64::from(u32::try_from(SIZE).unwrap());
    eventually("one copy enters the zone", async || {
        let before = crossed_bytes(&listeners, "received").await;
        app.write(seed.fetch_add(1, Ordering::Relaxed), "one");
        app.workspace.run("push app --wait 1m");
        let copies = (crossed_bytes(&listeners, "received").await - before) / size;
        assert!(copies >= 1.0, "{copies}");
        copies < 1.1
    })
    .await;
    assert!(crossed_bytes(&server, "sent").await >= size);
    assert!(crossed_bytes(&listeners, "sent").await < 1.0, "traffic within the zone was counted");

    let gateway = fleet.machines().await.into_iter().min_by_key(|machine| machine.id).unwrap().name;
    let (_, mut gateway) = machines.remove(machines.iter().position(|(name, _)| *name == gateway).unwrap());
    app.write(1000, "two");
    app.push_interrupted("", Interruption::Pause(SENT), || {
        wait_for("the zone prefetches", || machines.iter().all(|(_, node)| partial_bytes(node) >= PREFETCHED));
        gateway.kill();
    });
    for (name, _) in &machines {
        wait_for("the others deploy", || app.page(name) == "two");
        app.assert_deployed(name);
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn staged_rollout_tries_one_zone_at_a_time() {
        let fleet = Fleet::open(0, &[]);
        let app = App::new(&fleet);
        app.workspace.refuses("peer --zone eu/west", "a zone has 1 to 63 ASCII letters");
        let mut machines = Vec::new();
        for name in ["a1", "b1", "a2", "b2"] {
            machines.push(app.deployer(name, &["--zone", &name[..1]]).await);
        }
        app.workspace.write("app/page", "one");
        app.workspace.run("push app --wait 1m");
        app.workspace.run("policy app --one-zone-at-a-time");
        assert!(
            app.workspace.run("policy app --stages 100% --max-parallel 4 --soak 0").contains("--one-zone-at-a-time")
        );

        app.workspace.write("reloads", "");
        app.workspace.write("app/page", "bad");
        app.workspace.expect(1, "push app --wait 1m");
        let reloads = app.workspace.read("reloads");
        assert!(reloads.contains('a') != reloads.contains('b'), "the bad release reached {reloads}");
        app.workspace.write("app/page", "two");
        app.workspace.run("push app --wait 1m");
        assert_eq!([app.page("a2"), app.page("b2")], ["two", "two"]);
        assert!(!app.workspace.run("policy app --one-zone-at-a-time=false").contains("zone"));
    }
}
