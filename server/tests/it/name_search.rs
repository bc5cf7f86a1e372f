//! Searches and lookups of names that are not ASCII.

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::grapevine;
use serde_json::Value;
use shared::wire::fleet::MachineState;

#[tokio::test]
async fn names_are_found_as_they_are_typed() {
    let fleet = Fleet::cluster(0, &[]);
    let _peer = fleet.peer("BU\u{308}RO", &[]);
    fleet.wait_for_machine("BU\u{308}RO", MachineState::Online).await;
    for name in ["Ärger.txt", "A\u{308}rger.pdf", "Arger.txt"] {
        let file = fleet.upload(name, b"text").await;
        fleet.wait_for_rollout(&file, |rollout| rollout.counts.done == 1).await;
    }
    for (path, count) in [
        ("/files?name=ärger", 2),
        ("/files?name=A\u{308}RGER&sort=name", 2),
        ("/files?name=arger", 1),
        ("/rollouts?name=Ärger.pdf", 1),
        ("/rollouts?name=ärger.pdf", 0),
        ("/machines?q=büro", 1),
    ] {
        assert_eq!(fleet.get::<Vec<Value>>(path).await.len(), count, "{path}");
    }
    for (command, name) in [("status", "alice/Ärger.pdf"), ("status", "A\u{308}rger.txt"), ("trace", "Ärger.pdf")] {
        let (status, _, errors) = grapevine(&[command, name, "--url", &fleet.url, "--user", "alice"]);
        assert_eq!(status, 0, "{command} {name}: {errors}");
    }
}
