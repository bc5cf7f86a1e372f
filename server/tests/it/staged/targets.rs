//! Which version a rollback or a promotion takes by default, and the warnings about a policy.

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::policy::Limit;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::StagesState;
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;

use crate::staged::Web;

impl Web {
    fn last_good(&self) -> Option<u64> {
        let history: Vec<VersionOut> = self.workspace.json("history site");
        history.iter().find(|version| version.last_good == Some(true)).map(|version| version.file.version)
    }
}

pub(crate) async fn broken_machine_counts_until_it_is_held_or_forgotten(fleet: Fleet) {
    let mut web = Web::start(&fleet, 2, SHORT_TIMEOUT, "").await;
    web.workspace.write("broken-web-2", "");
    web.push("two", " --wait 1m", 1);
    web.push("three", " --wait 1m", 1);
    assert_eq!(web.last_good(), Some(1));
    web.workspace.run("machines hold web-2");
    assert_eq!(web.last_good(), Some(2));
    web.workspace.run("machines unhold web-2");
    assert_eq!(web.last_good(), Some(1));
    web.machines[1].stop();
    web.workspace.run("machines forget web-2");
    assert!(web.workspace.expect(0, "rollback site").stderr.contains("published the content of v2"));
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn broken_machine_on_embedded_storage() {
        broken_machine_counts_until_it_is_held_or_forgotten(Fleet::cluster(0, &[])).await;
    }

    #[tokio::test]
    async fn version_that_became_unhealthy_is_skipped_with_its_reason() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start_with_short_timers(&fleet, 2, "1m", "").await;
        web.push("two", " --wait 1m", 0);
        web.workspace.write("migrated", "");
        fleet.wait_for(&web.route("release"), |release: &ReleaseOut| release.count(ReleaseState::Failed) == 2).await;
        // One machine recovers on that version, after the other has left it.
        web.workspace.run("machines hold web-2");
        web.push("schema", " --wait 1m", 0);
        std::fs::remove_file(web.workspace.path("migrated")).unwrap();
        web.machines[1].process().wait_for_log("is healthy again");
        web.workspace.run("machines unhold web-2");
        web.workspace.run("status site --wait 1m");
        let refusal = web.workspace.expect(2, "rollback site").stderr;
        assert!(refusal.contains("skipping v2, which was unhealthy on 1 machine"), "{refusal}");
        assert!(refusal.contains("`grapevine rollback site --to 1`"), "{refusal}");
    }

    #[tokio::test]
    async fn key_from_before_a_narrowing_is_never_the_default() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::without_machines(&fleet, " --readers role=db");
        let deployment = web.deployment("web-1", "1m");
        web.machines.push(fleet.new_machine("web-1").labels("role=db,tier=gold").deploy(&deployment).start().await);
        web.workspace.run("status site --wait 1m");
        web.push("good", " --readers role=db,tier=gold --wait 1m", 0);
        web.push("new key", " --wait 1m", 0);
        let refusal = web.workspace.expect(2, "rollback site").stderr;
        assert!(refusal.contains("skipping v2, which was published before the readers were narrowed"), "{refusal}");
        let warning = web.workspace.expect(0, "rollback site --to 2").stderr;
        assert!(warning.contains("v2 was published before the readers were narrowed"), "{warning}");
    }

    #[tokio::test]
    async fn promote_needs_a_version_after_a_failure_and_during_a_rollout() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 1, SHORT_TIMEOUT, "").await;
        web.push("bad", " --wait 1m", 1);
        web.workspace
            .refuses("promote site prod", "site v2 failed on 1 machine; to promote it anyway, pass --version 2");
        web.push("fixed", " --wait 1m", 0);
        web.workspace.run("promote site prod --detach");
        web.workspace.run("policy site --stages 1,pause --soak 0");
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.refuses("promote site prod", "a rollout is replacing alice/site v3");
        web.workspace.run("promote site prod --version 2 --detach");
    }

    #[tokio::test]
    async fn policy_takes_percentages_and_warns_of_a_first_stage_for_all() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, "1m", "").await;
        let warning = web.workspace.expect(0, "policy site --stages 10,pause,50,100").stderr;
        assert!(warning.contains("the first stage, 10, covers all 2 machines"), "{warning}");
        let outcome =
            web.workspace.expect(0, "policy site --stages 1,pause --max-parallel 25% --max-failures 50% --soak 0");
        assert!(
            outcome.stdout.contains("--max-parallel 25% --max-failures 50%") && outcome.stderr.is_empty(),
            "{outcome:?}"
        );
        web.push("new", " --detach", 0);
        let policy = web.wait_for_state(&fleet, StagesState::Paused).await.policy;
        assert_eq!([policy.parallel_limit(), policy.failure_limit()], [Limit::Machines(1); 2]);
        // Clients of release 0.3.0 read `policy` in every pull.
        let release: ReleaseOut = fleet.wait_for(&web.route("release"), |_| true).await;
        let limits = [release.policy, release.stored_policy].map(|policy| policy.unwrap().parallel_limit());
        assert_eq!(limits, [Limit::Machines(1), Limit::Percent(25)]);
    }
}
