//! Several people share a service: grants, locks, the spelling of names, and accounts through the API.

pub(crate) mod fixture;
mod routes;

use grapevine_testbed::fleet::Fleet;
use reqwest::Method;
use serde_json::Value;

use self::fixture::{BROKEN, Layout, Team};

const STAGING: Layout<'_> = ("stage", "shop-staging", &["ci/staging/shop", "ci/staging/env"]);
const PRODUCTION: &[&str] = &["ci/prod/shop", "ci/prod/env"];

/// Publishes `one` and `red` to staging and production, as CI with a scoped token.
async fn start(fleet: &Fleet) -> Team {
    let mut team =
        Team::start(fleet, &[STAGING, ("web-1", "shop", PRODUCTION), ("web-2", "shop", PRODUCTION)], &[]).await;
    team.add("ci", "user", &[]);
    team.add_token("job", "ci --scope staging/* --scope prod/*");
    for environment in ["staging", "prod"] {
        team.push("job", 0, "red", &format!("{environment}/env --detach"));
        team.push("job", 0, "one", &format!("ci/{environment}/shop"));
    }
    team
}

/// `other` is the host through which Bob works.
pub(crate) async fn bob_stops_and_undoes_a_release_of_ci(fleet: &Fleet, other: &Fleet) {
    let mut team = start(fleet).await;
    team.add("bob", "user", &["operate ci/prod/*"]);
    team.add("vera", "viewer", &[]);
    team.add("eve", "user", &[]);
    let bob = |status, args: &str, text: &str| team.says("bob", status, &format!("{args} --url {}", other.url), text);

    team.push("job", 0, "two", "ci/staging/shop -m 4f2a9c1");
    team.says("job", 0, "promote staging/shop prod/shop --dry-run", "+two");
    team.says("job", 2, "promote staging/shop prod/shop --if-version 7", "prod/shop is at v1, not v7");
    team.says("job", 0, "promote staging/shop prod/shop --if-version 1", "prod/shop v2: 2 of 2 machines done");

    for command in ["lock shop", "lock ci/prod/shop", "rollback ci/prod/shop", "restart shop", "pull ci/prod/shop"] {
        team.says("vera", 1, command, "Permission denied");
        team.expect("eve", 2, command);
    }
    assert!(team.push("vera", 1, "mine", "ci/prod/shop").contains("Permission denied"));
    assert!(team.push("eve", 2, "mine", "ci/prod/shop").contains("is an artifact of the user ci"));

    bob(0, "lock shop -m checkout-is-down", "ci/prod/env: locked by bob: checkout-is-down\nci/prod/shop: locked by");
    bob(0, "rollback ci/prod/shop", "ci/prod/shop v3: 2 of 2 machines done");
    bob(0, "restart shop", "restarted on 2 of 2");
    assert_eq!([team.live("web-1", 0), team.live("web-2", 0)], ["one", "one"]);
    bob(1, "pull ci/prod/shop", "`grapevine user grant bob publish ci/prod/shop`");
    bob(1, "push source --name ci/dev/shop --dry-run", "`grapevine user grant bob publish ci/dev/shop`");
    bob(0, "ls", "ci/prod/shop");
    team.says("vera", 0, "ls", "ci/prod/shop");
    bob(2, "history ci/staging/shop", "ci/staging/shop has no version, or you have no right on it");

    // The second run of CI has new content, so only the lock stands in its way.
    team.push("job", 0, "three", "staging/shop");
    let locked = "ci/prod/shop is locked by bob: checkout-is-down";
    team.says("job", 0, "promote staging/shop prod/shop --dry-run", locked);
    assert!(team.push("job", 0, "three", "prod/shop --dry-run").contains(locked));
    team.says("job", 2, "promote staging/shop prod/shop", locked);
    team.says("job", 1, "promote staging/shop prod/shop --despite-lock", "cannot override a lock");
    team.says("job", 1, "unlock shop", "limited to some names");
    team.says("vera", 1, "unlock shop", "Permission denied");
    team.says("vera", 0, "status ci/prod/shop", locked);
    team.says("job", 0, "status --service shop", locked);
    assert_eq!(team.live("web-1", 0), "one");

    bob(0, "unlock shop", "ci/prod/shop: unlocked");
    let history = team.run("bob", "history ci/prod/shop");
    let story: Vec<_> = history.lines().filter(|line| line.starts_with("op-")).rev().collect();
    let expected = [
        ["ci", "update to v1"],
        ["ci", "rollout of v2"],
        ["bob", "lock"],
        ["bob", "rollback to v1, as v3"],
        ["bob", "restart"],
        ["bob", "unlock"],
    ];
    assert_eq!(story.len(), expected.len(), "{history}");
    for (line, cells) in story.iter().zip(expected) {
        assert!(cells.iter().all(|cell| line.contains(&format!("  {cell}  "))), "{cells:?} in:\n{history}");
    }
    assert!(history.contains("(promoted from ci/staging/shop v2) 4f2a9c1"), "{history}");

    team.run("admin", "user revoke bob operate ci/prod/*");
    bob(2, "rollback ci/prod/shop", "you have no file named");
}

#[tokio::test(flavor = "multi_thread")]
async fn team_shares_a_service() {
    let fleet = Fleet::cluster(0, &[]);
    bob_stops_and_undoes_a_release_of_ci(&fleet, &fleet).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_and_token_act_on_the_server_of_the_url() {
    let fleet = Fleet::cluster(0, &[]);
    let mut team = Team::start(&fleet, &[], &[]).await;
    team.add("bob", "viewer", &[]);
    team.add_token("laptop", "bob --expires 1h --description laptop");
    let data = format!("--data-dir {}", fleet.server.dir().display());

    for place in [format!("--url {}", fleet.url), data] {
        for (status, args, text) in [
            (0, "user change bob --role viewer", "Changed the role"),
            (2, "user grant bob operate admin/*", "grants apply only to the role user"),
            (0, "user change bob --role user", "Changed the role"),
            (2, "user grant bob operate prod/*", "does not begin with a user"),
            (2, "user grant nobody operate admin/*", "user nobody does not exist"),
            (0, "user grant bob publish admin/*", "A publisher can run code"),
            (0, "user list", "bob  user  publish admin/*\n"),
            (2, "token create bob --scope admin/*", "a limited token has none of its user's grants"),
            (2, "user revoke bob operate admin/*", "has no grant `operate admin/*`"),
            (0, "user revoke bob publish admin/*", "Revoked"),
            (2, "user add bob", "already exists"),
            (2, "user remove admin", "is the last admin"),
            (0, "token list", "(laptop)\n"),
            (2, "token create bob --description two\nlines", "one line"),
            (2, "token revoke 0", "token 0 does not exist"),
        ] {
            team.says("admin", status, &format!("{args} {place}"), text);
        }
    }

    team.says("admin", 2, "user add bob", "`grapevine user change bob --role ROLE`");
    team.says("bob", 1, "user add mallory", "needs the role admin");
    team.says("admin", 2, "user remove-all", "needs a stopped server");
    team.run("admin", &format!("token revoke {}", team.token("laptop")));
    team.says("laptop", 1, "ls", "requires authentication");
    assert!(!team.workspace.path("data").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn name_with_a_slash_has_one_meaning_for_everyone() {
    let fleet = Fleet::cluster(1, &[]);
    let mut team = Team::start(&fleet, &[], &[]).await;
    team.add("ci", "user", &[]);
    team.add("bob", "user", &[]);

    // A new name is Bob's own, until he has a grant on artifacts of its first segment.
    assert!(team.push("bob", 0, "first", "ci/early").starts_with("bob/ci/early v1:"));
    team.run("admin", "user grant bob publish ci/*");
    assert!(team.push("bob", 0, "bobs", "ci/early").starts_with("ci/early v2:"));
    assert!(team.push("bob", 0, "late", "ci/late").starts_with("ci/late v1:"));
    team.says("ci", 0, "history late", "bob");
    assert!(team.push("bob", 2, "later", "late").contains("write ci/late instead"));
    assert!(team.push("admin", 0, "own", "ci/other").starts_with("admin/ci/other v1:"));

    team.push("ci", 0, "one", "site");
    for (version, who, spelled) in [(2, "ci", "site"), (3, "admin", "ci/site"), (4, "bob", "ci/site")] {
        let printed = team.push(who, 0, who, "ci/site");
        assert!(printed.starts_with(&format!("{spelled} v{version}:")) && !printed.contains("warning"), "{printed}");
        for command in ["status ci/site --wait", "diff ci/site"] {
            assert!(team.run(who, command).starts_with(spelled), "{who}: {command}");
        }
        team.says(who, 0, "history ci/site", who);
    }

    team.push("ci", 0, "cis", "early");
    for command in ["pull", "status", "history", "diff", "rollback", "policy", "rm", "lock", "push source --name"] {
        let remedy = "for that of ci, write early with --user ci, and for your own, write bob/ci/early";
        team.says("bob", 2, &format!("{command} ci/early"), remedy);
    }
    team.run("bob", "pull early theirs --user ci");
    team.run("bob", "pull bob/ci/early own");
    assert_eq!(["theirs/page", "own/page"].map(|page| team.workspace.read(page)), ["cis", "bobs"]);

    team.says("bob", 2, "pull site", "did you mean ci/site?");
    team.says("bob", 1, "rm ci/site", "only the owner of ci/site or an admin");
    team.says("bob", 2, "lock ci/sight", "ci/sight has no version");
    team.says("bob", 2, "unlock ci/sight", "ci/sight has no version");
    team.says("ci", 0, "rm ci/site", "site v4: deleted");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn set_is_promoted_and_rolled_back_only_with_a_right_on_every_member() {
        let fleet = Fleet::cluster(0, &[]);
        let mut team = start(&fleet).await;
        team.add("bob", "user", &["publish ci/staging/*", "publish ci/prod/shop", "operate ci/prod/env"]);
        team.add("carl", "user", &["operate ci/prod/shop"]);
        team.workspace.write("env/page", "blue");
        team.push("bob", 0, "two", "ci/staging/shop --with ci/staging/env=env");

        let promote = "promote ci/staging/shop ci/prod/shop --with ci/prod/env=ci/staging/env";
        team.says("bob", 1, promote, "lack the right `publish` on one of the artifacts");
        team.run("admin", "user grant bob publish ci/prod/env");
        team.says("bob", 0, &format!("{promote} --dry-run"), "+blue");
        team.says("bob", 2, &format!("{promote} --if-version 9"), "is at v1, not v9");
        team.run("bob", "lock ci/prod/env");
        team.says("bob", 2, promote, "ci/prod/env is locked by bob");
        assert_eq!(team.live("web-1", 0), "one");

        team.says("bob", 0, &format!("{promote} --despite-lock"), "ci/prod/env v2: 2 of 2 machines done");
        assert_eq!([0, 1].map(|index| team.live("web-2", index)), ["two", "blue"]);
        let history = team.run("bob", "history ci/prod/env");
        assert!(
            history.contains("(promoted from ci/staging/env v2)") && history.contains("(--despite-lock)"),
            "{history}"
        );

        team.run("admin", "policy ci/prod/shop --stages 1,pause,100%");
        team.workspace.write("env/page", "green");
        team.push("bob", 3, "three", "ci/prod/shop --with ci/prod/env=env --despite-lock");
        for command in ["rollout pause", "rollout resume", "rollout abort", "rollback"] {
            team.says(
                "carl",
                1,
                &format!("{command} ci/prod/shop"),
                "lack the right `operate` on one of the artifacts",
            );
        }
        team.run("bob", "rollback ci/prod/shop");

        team.says("carl", 1, "rollback ci/prod/shop --from 2", "lack the right `operate` on one of the artifacts");
        team.says("carl", 0, "lock shop", "the service shop has other artifacts, whose locks stay as they are");
        team.run("admin", "user grant carl operate ci/prod/env");
        assert!(!team.expect("carl", 0, "lock shop").contains("other artifacts"));
        team.run("carl", "rollback ci/prod/shop --from 2");
        assert_eq!([0, 1].map(|index| team.live("web-2", index)), ["one", "red"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn output_of_a_failure_needs_the_right_to_download_the_whole_service() {
        let fleet = Fleet::cluster(0, &[]);
        let mut team = start(&fleet).await;
        team.add("bob", "user", &["operate ci/prod/*"]);
        team.push("ci", 1, &format!("{BROKEN} hunter2"), "prod/shop");

        let sees_output = |team: &Team| {
            let commands =
                ["status ci/prod/shop", "status ci/prod/shop --json", "history shop", "status --service shop"];
            commands.iter().any(|args| {
                let output = team.command("bob", args).output().unwrap();
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).contains("hunter2")
            })
        };
        assert!(!sees_output(&team));
        team.run("admin", "user grant bob publish ci/prod/shop");
        assert!(!sees_output(&team));
        team.run("admin", "user grant bob publish ci/prod/env");
        assert!(sees_output(&team));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn wildcard_never_reaches_a_fleet_configuration() {
        let mut fleet = Fleet::cluster(0, &[]);
        let layout = ("web-1", "shop", &["admin/shop"][..]);
        let mut team = Team::start(&fleet, &[layout], &["--config-from", "admin/fleet"]).await;
        team.add("bob", "user", &["publish admin/*"]);
        team.push("bob", 0, "one", "admin/shop");
        team.workspace.write("fleet/empty.toml", "# one\n");

        // Neither before its first version nor after it, and by none of the routes that publish.
        for _ in 0..2 {
            let refusal = "bob lacks the right `publish` on admin/fleet";
            team.says("bob", 1, "push fleet --user admin", refusal);
            team.says("bob", 1, "promote shop fleet --user admin", refusal);
            team.says("bob", 1, "push fleet --name admin/fleet", refusal);
            team.expect("bob", 1, "lock fleet --user admin");
            team.run("admin", "push fleet");
        }
        team.expect("bob", 2, "push source --name shop --with fleet=fleet --user admin");
        assert!(!team.run("bob", "ls").contains("fleet"));

        team.run("admin", "user grant bob publish admin/fleet");
        team.workspace.write("fleet/empty.toml", "# two\n");
        team.says("bob", 0, "push fleet --name admin/fleet", "admin/fleet v2: 1 of 1 machine done");
        team.says("bob", 0, "push fleet --name admin/fleet --dry-run", "admin/fleet, from v2");

        // A group that has scaled to zero applies the latest version when it returns.
        team.run("admin", "user revoke bob publish admin/fleet");
        team.machines[0].stop();
        team.run("admin", "machines forget web-1");
        fleet.server.stop();
        fleet.server.restart();
        team.says("bob", 1, "push fleet --user admin --now", "bob lacks the right `publish` on admin/fleet");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn grantee_has_idempotency_keys_of_his_own() {
        let fleet = Fleet::cluster(0, &[]);
        let mut team = Team::start(&fleet, &[], &[]).await;
        team.add("bob", "user", &["publish admin/a"]);
        let client = reqwest::Client::new();
        let request = |who, method, path| team.request(&client, who, method, path).header("x-user-id", "admin");

        for (who, path) in [("bob", "/names/a"), ("admin", "/names/b")] {
            assert_eq!(request(who, Method::GET, "/commits/build-42").send().await.unwrap().status(), 404);
            let upload = request(who, Method::PUT, path).header("idempotency-key", "build-42").body(who);
            assert_eq!(upload.send().await.unwrap().status(), 201);
            let outcome: Value =
                request(who, Method::GET, "/commits/build-42").send().await.unwrap().json().await.unwrap();
            assert!(path.ends_with(outcome["filename"].as_str().unwrap()), "{outcome}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn readers_and_content_from_before_a_narrowing_stay_with_the_owner() {
        let fleet = Fleet::cluster(0, &[]);
        let mut team = Team::start(&fleet, &[], &[]).await;
        team.add("bob", "user", &["publish admin/*"]);

        team.push("bob", 0, "seen by many", "key --user admin --readers role=db");
        assert!(team.push("bob", 1, "other", "admin/key --readers role=web").contains("can change the readers"));
        team.push("admin", 0, "fresh", "key --readers role=db,env=prod");
        team.push("bob", 0, "fresher", "admin/key");

        team.push("admin", 0, "wide", "wide --readers role=db");
        for command in ["promote admin/key admin/wide", "promote admin/key admin/wide --dry-run"] {
            team.says("bob", 2, command, "cannot promote admin/key to admin/wide: the target's readers");
        }

        let refusal = "admin/key had this content before its readers were narrowed";
        assert!(team.push("bob", 1, "seen by many", "admin/key").contains(refusal));
        team.says("bob", 1, "rollback admin/key --to 1", refusal);
        team.says("bob", 1, "promote admin/key copy --version 1", refusal);
        team.run("bob", "rollback admin/key --to 2");

        // The owner's copy of that content is no newer than the original.
        team.run("admin", "rollback key --to 1");
        team.push("admin", 0, "newest", "key");
        team.says("bob", 1, "rollback admin/key --to 5", refusal);
    }
}
