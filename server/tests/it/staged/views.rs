//! What listings and waits report about a rollout.

use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::staged::Web;

mod slow {
    use super::*;

    #[tokio::test]
    async fn listings_show_a_paused_or_aborted_rollout() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, "1m", "--stages 1,pause --soak 0").await;
        let assert_listed = |state: &str| {
            for (status, command) in [(0, "ls"), (0, "ls --all"), (1, "status")] {
                let listing = web.workspace.expect(status, command).stdout;
                assert!(listing.contains(&format!("; rollout of v2 {state} in stage 2 of 3\n")), "{listing}");
                let json: Value =
                    serde_json::from_str(&web.workspace.expect(status, &format!("{command} --json")).stdout).unwrap();
                assert_eq!(json[0]["stages"]["state"], state);
            }
        };
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        assert_listed("paused");
        assert!(web.workspace.expect(3, "status --wait 1s").stdout.starts_with("0 of 1 file complete"));
        assert!(web.workspace.run("rollout abort site").contains("machines on the candidate revert to v1"));
        assert_listed("aborted");

        web.workspace.run("policy site --stages 1");
        web.push("newer", " --detach", 0);
        web.workspace.run("status --wait 1m");
        assert_eq!(web.pages(), ["newer"; 2]);
    }

    #[tokio::test]
    async fn long_poll_ends_with_a_change_or_at_its_limit() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 1, "1m", "--stages pause --soak 0").await;
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        let path = format!("/files/{}/stages", web.file.id);
        fleet.wait_for(&path, |stages: &StagesOut| stages.healthy == 0 && stages.preparing.is_empty()).await;
        let tag = fleet.get_response(&path).await.headers()["etag"].clone();
        let poll = |wait: &str| fleet.request(Method::GET, &format!("{path}?wait={wait}"));
        for (wait, status) in [("300ms", StatusCode::NOT_MODIFIED), ("1h", StatusCode::UNPROCESSABLE_ENTITY)] {
            assert_eq!(poll(wait).header("if-none-match", &tag).send().await.unwrap().status(), status);
        }
        let resume = async {
            poll("300ms").send().await.unwrap();
            fleet.request(Method::POST, &format!("{path}/resume")).send().await.unwrap();
        };
        let (changed, settled, ()) =
            tokio::join!(poll("1m").header("if-none-match", &tag).send(), poll("1m").send(), resume);
        assert_ne!(changed.unwrap().json::<StagesOut>().await.unwrap().state, StagesState::Paused);
        assert_eq!(settled.unwrap().json::<StagesOut>().await.unwrap().state, StagesState::Promoted);
    }

    #[tokio::test]
    async fn rollback_is_not_done_while_an_unreachable_machine_runs_the_candidate() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, "1m", "--stages 1,pause --soak 0").await;
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.machines[0].kill();
        let outcome = web.workspace.expect(3, "rollback site --wait 2s");
        assert!(outcome.stdout.contains("web-1  offline") && outcome.stdout.contains("(on v2)"), "{outcome:?}");
        web.machines[0].restart();
        web.workspace.run("rollback site --to 1 --wait 1m");
        assert_eq!(web.pages(), ["good"; 2]);
    }

    #[tokio::test]
    async fn canary_on_top_of_a_rejected_version_is_not_listed_as_failed() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, SHORT_TIMEOUT, "").await;
        web.push("bad", " --wait 1m", 1);
        web.workspace.run("policy site --stages 1,pause --soak 0");
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        let report = web.workspace.expect(1, "status site").stdout;
        assert!(report.contains("  web-2  failed") && !report.contains("web-1"), "{report}");

        web.workspace.run("rollout abort site");
        let report = web.workspace.expect(1, "status site --wait 1m").stdout;
        assert_eq!(report.matches("web-2").count(), 1, "{report}");
    }
}
