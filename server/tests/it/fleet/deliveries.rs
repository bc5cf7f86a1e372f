//! Rollout states as machines filter files, fail, lose data and outlive the server.

use grapevine_base::log_lines::Line;
use grapevine_testbed::fleet::{FailingHook, Fleet, states};
use grapevine_testbed::node::Node;
use shared::ids::Version;
use shared::wire::fleet::MachineState;
use shared::wire::fleet::RolloutState::{Done, Failed, Offline, Skipped};

#[tokio::test(flavor = "multi_thread")]
async fn filter_skips_files_even_while_the_machine_is_offline() {
    let fleet = Fleet::cluster(0, &[]);
    let mut peer = fleet.peer("proxy", &["--content", "*.conf"]);
    let (config, model) = (fleet.upload("a.conf", b"1").await, fleet.upload("a.bin", b"2").await);
    assert!(fleet.wait_for_states(&config, &[("proxy", Done)]).await.complete);
    let rollout = fleet.wait_for_states(&model, &[("proxy", Skipped)]).await;
    assert_eq!((rollout.expected, rollout.complete), (0, false));

    peer.kill();
    fleet.wait_for_machine("proxy", MachineState::Offline).await;
    let (config, model) = (fleet.replace(&config, b"3").await, fleet.upload("b.bin", b"4").await);
    assert_eq!(states(&fleet.rollout(&model).await), [("proxy", Skipped)]);
    let rollout = fleet.rollout(&config).await;
    assert_eq!((rollout.machines[0].state, rollout.machines[0].current_version), (Offline, Some(1)));
    fleet.wait_for_machines(|machines| machines[0].files_behind == Some(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_continues_without_the_server_and_is_reported_later() {
    let mut fleet = Fleet::cluster(0, &[]);
    let (source, dir) = (fleet.peer("source", &[]), fleet.enrol(&[]));
    let file = fleet.upload("a", b"1").await;
    fleet.wait_for_rollout(&file, |rollout| rollout.done == 1).await;
    fleet.server.kill();

    let late = Node::peer(dir, "late", &["--peer", &source.addr]);
    late.process().wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(1)));
    fleet.server.restart();
    fleet.wait_for_states(&file, &[("late", Done), ("source", Done)]).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn failed_hook_stays_failed_across_a_crash_until_a_retry_succeeds() {
        let (fleet, hook) = (Fleet::cluster(0, &[]), FailingHook::new("bad config"));
        let mut peer = fleet.peer("web", &hook.flags());
        let file = fleet.upload("a", b"1").await;
        fleet.wait_for_states(&file, &[("web", Failed)]).await;
        peer.kill();
        let offline = fleet.wait_for_states(&file, &[("web", Offline)]).await;
        assert!(offline.machines[0].detail.contains("last error: the hook failed"), "{offline:?}");
        peer.restart();
        let rollout = fleet.wait_for_rollout(&file, |rollout| rollout.done + rollout.counts.failed > 0).await;
        assert_eq!(states(&rollout), [("web", Failed)]);

        hook.repair();
        assert_eq!(fleet.wait_for_states(&file, &[("web", Done)]).await.machines[0].error, None);
        fleet.wait_for_machines(|machines| (machines[0].files_behind, machines[0].files_failed) == (Some(0), 0)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn wiped_machine_is_not_done_until_it_has_the_file_again() {
        let fleet = Fleet::cluster(0, &[]);
        let mut peer = fleet.peer("web", &[]);
        let file = fleet.upload("a", &vec![1; 100_000]).await;
        fleet.wait_for_states(&file, &[("web", Done)]).await;
        peer.stop();
        std::fs::remove_dir_all(peer.dir().join("contents")).unwrap();

        // The quota keeps the machine from repairing itself before the test looks.
        peer.restart_with(&["--disk-quota", "1KiB"]);
        let rollout = fleet.wait_for_states(&file, &[("web", Failed)]).await;
        assert_eq!((rollout.done, rollout.counts.holding, rollout.machines[0].current_version), (0, 0, None));
        // A new version with the same content shares the stalled download.
        let file = fleet.replace(&file, &vec![1; 100_000]).await;
        fleet.wait_for_states(&file, &[("web", Failed)]).await;
        peer.stop();
        peer.restart();
        fleet.wait_for_states(&file, &[("web", Done)]).await;
    }
}
