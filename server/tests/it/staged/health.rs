//! The `health` command, with and without a policy.

use std::fs;

use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::client::Outcome;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::timers_divided_by;
use grapevine_testbed::wait::eventually;

use crate::staged::{Web, linger};

mod slow {
    use super::*;

    #[tokio::test]
    async fn without_a_policy_health_must_pass_once_and_is_then_only_reported() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start_with_short_timers(&fleet, 1, SHORT_TIMEOUT, "").await;
        let policy = Outcome::from(web.workspace.command("policy site").output().unwrap());
        assert_eq!(policy.stdout, "site: no policy; a push reaches all machines at once\n");

        let failed = web.push("bad", " --wait 1m", 1);
        assert!(failed.stdout.contains("web-1  failed  health: connection refused (still on v1)"), "{failed:?}");
        assert!(failed.stderr.contains("new machines will get it"), "{failed:?}");
        assert_eq!(web.take_reloads(), ["web-1 bad", "web-1 good"]);

        web.workspace.write("sick-web-1", "");
        let is_reported =
            async || web.workspace.run("machines").contains("web-1: alice/site is unhealthy: connection refused");
        eventually("the machine is unhealthy", is_reported).await;
        fs::remove_file(web.workspace.path("sick-web-1")).unwrap();
        web.push("fixed", " --wait 1m", 0);
        fleet.wait_for_machines(|machines| machines[0].conditions.is_empty()).await;
        assert_eq!(web.take_reloads(), ["web-1 fixed"]);
    }

    #[tokio::test]
    async fn confirmed_machine_survives_a_restart_and_aborts_the_rollout_when_it_falls_ill() {
        let fleet = Fleet::cluster(0, &[]);
        // If the machine falls ill before its first check after the restart, it waits for the whole timeout.
        let mut web = Web::start(&fleet, 2, SHORT_TIMEOUT, "--stages 1,pause --soak 0").await;
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        let is_confirmed = async || web.workspace.read("web-1/.live.releases/state.json").contains("confirmed");
        eventually("the machine knows that it is confirmed", is_confirmed).await;
        web.machines[0].kill();
        web.machines[0].restart();
        web.machines[0].process().wait_for_log("reporting to server");
        fleet.wait_for(&format!("/files/{}/stages", web.file.id), |stages: &StagesOut| stages.healthy == 1).await;
        assert_eq!(web.take_reloads(), ["web-1 new"]);

        web.workspace.write("sick-web-1", "");
        let report = web.workspace.expect(1, "status site --wait 1m").stdout;
        assert!(report.contains("\nsite: stage 2 of 3: web-1 failed: health: connection refused"), "{report}");
        assert_eq!(web.take_reloads(), ["web-1 good"]);
    }

    /// After a graceful reload, as of nginx, old and new workers answer side by side for a moment.
    #[tokio::test]
    async fn workers_of_a_failed_candidate_do_not_make_the_restored_release_unhealthy() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::without_machines(&fleet, "");
        let passed = web.workspace.path("passed").display().to_string();
        let is_overlap_over = format!("[ -z \"$(find {passed} -newermt '0.5 seconds ago')\" ]");
        let health =
            format!("grep -q good page && if [ -e {passed} ]; then {is_overlap_over}; else touch {passed}; fi");
        let deployment = Deployment::new("alice/site", web.workspace.path("live"))
            .shell("reload", &format!("rm -f {passed}"))
            .shell("health", &health)
            .with("timeout", SHORT_TIMEOUT);
        let machine = fleet.new_machine("web-1").deploy(&deployment).start().await;
        web.workspace.run("status site --wait 1m");
        web.workspace.run("policy site --stages 1 --soak 0");

        let report = web.push("bad", " --wait 1m", 1).stdout;
        assert!(report.ends_with("site: aborted; the machine is on v1\n"), "{report}");
        web.workspace.run("status site --version 1 --wait 1m");
        linger().await;
        assert_eq!(machine.process().count("is unhealthy"), 0);
    }

    #[tokio::test]
    async fn service_that_is_late_after_a_reboot_raises_no_alarm() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 1, "1m", "").await;
        web.machines[0].stop();
        web.workspace.write("sick-web-1", "");
        web.machines[0].restart();
        web.machines[0].process().wait_for_log("reporting to server");
        linger().await;

        fs::remove_file(web.workspace.path("sick-web-1")).unwrap();
        web.workspace.run("status site --wait 1m");
        assert_eq!(web.machines[0].process().count("is unhealthy"), 0);
    }

    #[tokio::test]
    async fn hanging_check_of_one_table_does_not_affect_another_with_the_same_reload() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::without_machines(&fleet, "");
        let table = |name: &str| {
            let hang = web.workspace.path(&format!("hang-{name}")).display().to_string();
            Deployment::new(&format!("alice/{name}"), web.workspace.path("srv").join(name))
                .with("reload", ["true"])
                .shell("health", &format!("while [ -e {hang} ]; do sleep 0.1; done"))
                .with("timeout", "1h")
        };
        let machine = fleet.new_machine("web-1").variables([timers_divided_by(10)]);
        let _machine = machine.deploy(&table("blog")).deploy(&table("site")).start().await;
        web.workspace.run("push site --name blog --wait 1m");

        web.workspace.write("hang-blog", "");
        let is_overdue = async || !web.workspace.command("status blog").output().unwrap().status.success();
        eventually("the check is overdue", is_overdue).await;
        web.workspace.run("status site");
        web.push("new", " --wait 1m", 0);
    }
}
