//! The commands that set and show the signature policy.

use std::path::Path;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use serde_json::Value;
use shared::wire::enrolment::Role;

use super::{member, path, path_of, run};

fn is_required(dir: &Path) -> bool {
    let (_, output) = run(&["status", "--json", "--data-dir", path_of(dir)]);
    serde_json::from_str::<Value>(&output).unwrap()["signatures_required"].as_bool().unwrap()
}

#[test]
fn new_clusters_require_signatures() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(run(&["init", "--data-dir", path(&dir)]).0, 0);
    assert!(is_required(dir.path()));
    assert!(run(&["status", "--data-dir", path(&dir)]).1.contains("Signatures are required"));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn policy_is_set_on_the_ca_machine_and_reaches_members() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(run(&["init", "--allow-unsigned", "--data-dir", path(&dir)]).0, 0);
        let fleet = Fleet::start(dir, false, 1, &[]);
        fleet.server.process().wait_for_log("require-signatures");
        let bridge = member(&fleet, Role::Bridge).await;
        let machine = member(&fleet, Role::Peer).await;
        let [port] = free_ports();
        let peer = Process::start(&["peer", "--port", &port.to_string(), "--data-dir", path(&machine)]);
        let require =
            |dir: &Path, flags: &[&str]| run(&[&["require-signatures", "--data-dir", path_of(dir)], flags].concat());

        let (code, output) = require(bridge.path(), &[]);
        assert!(code == 2 && output.contains("not on this machine"), "{output}");
        assert!(!is_required(fleet.server.dir()));

        assert_eq!(require(fleet.server.dir(), &[]).0, 0);
        peer.wait_for_log("now requires signed updates");
        assert!(is_required(machine.path()) && is_required(member(&fleet, Role::Peer).await.path()));
        assert_eq!(require(fleet.server.dir(), &["--force"]), (0, "Signatures are already required.\n".to_owned()));
    }
}
