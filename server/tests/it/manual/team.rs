//! Runs the guides to access, locks and the history, on the tutorial's fleet with accounts.

use std::process::Command;

use grapevine_testbed::client::Outcome;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::leftovers::end_with_test;
use grapevine_testbed::process::binary;

use crate::manual::guide::{Step, steps};
use crate::manual::operator::MACHINES;
use crate::teams::fixture::Team;

/// Makes the page `good` live as v1, and `bad` as v2.
async fn start(fleet: &Fleet) -> Team {
    let team = Team::start(fleet, &MACHINES.map(|machine| (machine, "shop", &["admin/shop"][..])), &[]).await;
    for page in ["good", "bad"] {
        team.workspace.write("shop/page", page);
        team.run("admin", "push shop");
    }
    team
}

/// Runs a step with a user's token, asserts that it prints what the page says, and returns its standard output.
#[track_caller]
fn follow(team: &Team, who: &str, status: i32, step: &Step) -> String {
    let model = team.command(who, "ls");
    let mut shell = Command::new("bash");
    end_with_test(&mut shell).arg("-ec").arg(format!("grapevine() {{ \"$BINARY\" \"$@\"; }}\n{}", step.script));
    shell.envs(model.get_envs().filter_map(|(name, value)| Some((name, value?)))).env("BINARY", binary());

    let outcome = Outcome::from(shell.env_remove("RUST_LOG").current_dir(team.workspace.path("")).output().unwrap());
    assert_eq!(outcome.status, Some(status), "{}{outcome:#?}", step.script);
    step.assert_printed(&format!("{}{}", outcome.stdout, outcome.stderr));
    outcome.stdout
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn teammate_gets_and_loses_access() {
        let [grant, operate, revoke] = steps("docs/guides/team.md", &[]);
        let fleet = Fleet::cluster(0, &[]);
        let mut team = start(&fleet).await;

        let printed = follow(&team, "admin", 0, &grant);
        team.keep_token("bob", printed.lines().last().unwrap());
        follow(&team, "bob", 0, &operate);
        assert_eq!(team.live("web-1", 0), "good");

        follow(&team, "admin", 0, &revoke);
        team.expect("bob", 2, "restart shop");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn freeze_admits_only_a_hotfix() {
        let [lock, push, hotfix, unlock] = steps("docs/guides/lock.md", &[]);
        let fleet = Fleet::cluster(0, &[]);
        let team = start(&fleet).await;

        for (step, status, page) in
            [(lock, 0, "good"), (push, 2, "good"), (hotfix, 0, "hotfix\n"), (unlock, 0, "hotfix\n")]
        {
            follow(&team, "admin", status, &step);
            assert_eq!(team.live("web-3", 0), page);
        }
        team.push("admin", 0, "next", "shop");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn status_and_history_name_the_commit_and_the_user() {
        let [push, history] = steps("docs/guides/who-deployed.md", &[]);
        let fleet = Fleet::cluster(0, &[]);
        let team = start(&fleet).await;
        follow(&team, "admin", 0, &push);
        follow(&team, "admin", 0, &history);
    }
}
