//! The exit status and report of `push --wait`.

use grapevine_control::wire::publication::PushReport;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::{FailingHook, Fleet};
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

mod slow {
    use super::*;

    #[tokio::test]
    async fn exit_status_tells_success_timeout_failure_and_supersession_apart() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("app", "1");
        assert_eq!(workspace.expect(3, "push app --wait 0.2").stdout, "app v1: no machine selects alice/app\n");
        let mut peers = fleet.peers(2).await;
        let unused = "no machine deploys or exports alice/app";
        assert_eq!(workspace.run("push app --wait"), format!("app v1: {unused}; stored on 2 of 2 machines\n"));

        peers[1].kill();
        fleet.wait_for_machine("web-02", MachineState::Offline).await;
        workspace.write("app", "2");
        let report: PushReport = workspace.json("push app --wait --min 50%");
        assert_eq!(report.wait.map(|rollout| (rollout.version, rollout.done, rollout.complete)), Some((2, 1, false)));
        let report = workspace.expect(3, "push app --wait 0.2 --min 51%").stdout;
        let start = format!("app v2: {unused}; 1 of 2 machines done, 1 offline\n  web-02  offline  last seen ");
        assert!(report.starts_with(&start), "{report}");
        assert!(report.ends_with("ago (on v1)\n"), "{report}");

        workspace.write("app", "3");
        let waiting = workspace.command("push app --wait").spawn().unwrap();
        fleet.wait_for("/names", |files: &Vec<FileOut>| files[0].version == 3).await;
        workspace.write("next", "4");
        workspace.run("push next --name app");
        let superseded = Outcome::from(waiting.wait_with_output().unwrap());
        assert!(superseded.status == Some(4) && superseded.stdout.starts_with("app v3 (superseded)"), "{superseded:?}");

        // A failure ends the wait although a machine is offline. The test would otherwise time out.
        let hook = FailingHook::new("bad input\n");
        let _failing = fleet.peer("web-03", &hook.flags());
        fleet.wait_for_machine("web-03", MachineState::Online).await;
        assert!(workspace.expect(1, "push next --name app --wait 1h").stdout.contains("web-03  failed"));
    }
}
