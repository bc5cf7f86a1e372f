//! Messages, diffs, promotions and conditional pushes, with a deploying peer in a separate process.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::publication::PushReport;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::releases::{DiffOut, Origin};
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::{Process, binary};
use reqwest::Method;
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;

use crate::access::add_user_with_token;
use crate::content::random_bytes;

/// Returns each row of the history without its time, size and hash.
fn history(workspace: &Workspace, name: &str) -> Vec<String> {
    let row = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        [&words[..1], &words[5..]].concat().join(" ")
    };
    workspace.run(&format!("history {name}")).lines().skip(1).take_while(|line| !line.is_empty()).map(row).collect()
}

/// Runs on either back end.
pub(crate) async fn history_tells_who_published_what_and_how_it_went(fleet: &mut Fleet) {
    let workspace = Workspace::new(fleet);
    let deployment = Deployment::new("alice/prod", workspace.path("live")).shell("check", "! grep bad page >&2");
    let _peer = fleet.new_machine("web").deploy(&deployment).start().await;
    workspace.write("site/large", random_bytes(1, 5 << 20));
    for page in ["one", "bad", "three"] {
        workspace.write("site/page", format!("{page}\n"));
        workspace.run(&format!("push site --name staging -m write-{page} --detach"));
    }
    workspace.run("promote staging prod --version 1 --wait 1m");
    workspace.run("policy prod --stages 1 --soak 0");
    workspace.expect(1, "promote staging prod --version 2 --wait 1m");
    assert_eq!(workspace.read("live/page"), "one\n");

    workspace.run("policy prod --stages 1,pause,100%");
    workspace.run("push site --name prod -m direct --if-version 1 --detach");
    let patch = "diff --git a/page b/page\n--- a/page\n+++ b/page\n@@ -1 +1 @@\n-one\n+three\n";
    assert!(
        workspace.run("diff prod").contains(&format!("from v1 to v2: 1 changed\nchanged page (4 B -> 6 B)\n{patch}"))
    );
    assert_eq!(history(&workspace, "prod").len(), 2, "an open rollout is not listed as aborted");
    let is_paused = |all: &Vec<ReleaseOut>| all.iter().any(|release| release.count(ReleaseState::Healthy) == 1);
    let [listed] = <[_; 1]>::try_from(fleet.wait_for("/releases", is_paused).await).unwrap();
    assert_eq!((listed.filename.as_str(), listed.version, listed.note.message.as_deref()), ("prod", 1, Some("direct")));
    let machine = fleet.get::<ReleaseOut>(&format!("/files/{}/release", listed.id)).await.machines.remove(0);
    assert_eq!((machine.name.as_str(), machine.live_version), ("web", Some(2)));
    assert!(history(&workspace, "prod")[1].starts_with("v1 0 "), "the machine in its trial does not run v1");
    let of_machine: Vec<ReleaseOut> = fleet.get(&format!("/releases?machine={}", machine.id)).await;
    assert_eq!(of_machine[0].machines, [machine]);
    let as_bob = reqwest::Client::new().get(format!("{}/releases", fleet.url)).header("x-user-id", "bob");
    assert_eq!(as_bob.send().await.unwrap().text().await.unwrap(), "[]");
    workspace.write("site/page", "older job\n");
    workspace.refuses("push site --name prod --if-version 1", "has an open staged rollout of other content");
    workspace.run("policy prod --stages 1");
    workspace.write("site/page", "four\n");
    workspace.run("push site --name prod -m staged --wait 1m");
    workspace.run("rollback prod --wait 1m");
    workspace.run("rm staging");

    fleet.server.restart();
    workspace.run("status prod --wait 1m");
    fleet
        .wait_for(&format!("/files/{}/history", listed.id), |versions: &Vec<VersionOut>| versions[0].running == 1)
        .await;
    let rows = history(&workspace, "prod");
    assert_eq!(
        rows[..3],
        [
            "v3 1 1 went live alice (rollback to v1) write-one",
            "v2 0 1 went live alice staged",
            "- superseded alice direct"
        ]
    );
    assert!(
        rows[3].starts_with("- aborted: ") && rows[3].ends_with("bad alice (promoted from alice/staging v2) write-bad"),
        "{rows:?}"
    );
    assert_eq!(rows[4..], ["v1 0 1 went live alice (promoted from alice/staging v1) write-one"]);
    workspace.run("pull prod pulled");
    assert_eq!(workspace.read("pulled/page"), "one\n");
}

/// Runs a script that must succeed, with `grapevine` as `$GV`.
fn shell(workspace: &Workspace, script: &str) -> Outcome {
    let client = workspace.command("");
    let variables = client.get_envs().filter_map(|(name, value)| Some((name, value?)));
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(workspace.path("")).envs(variables).env("GV", binary());
    let outcome = Outcome::from(shell.output().unwrap());
    assert_eq!(outcome.status, Some(0), "{outcome:#?}");
    outcome
}

#[test]
fn piped_diff_applies_with_patch_and_git() {
    require(&["git", "patch"]);
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    for (path, old, new) in [
        ("crlf", "a\r\nb\r\n", "a\r\nc\r\n"),
        ("unended", "a\nb", "a\nb\r"),
        ("emptied", "a\n", ""),
        ("shifted", "b\na\n", "a\na\nb\n"),
        ("a b/\"c\"\t\\é\n", "a\n", "\u{1b}[2J\n"),
        ("binary", "\0a", "\0b"),
    ] {
        workspace.write(&format!("old/{path}"), old);
        workspace.write(&format!("new/{path}"), new);
    }
    let script = r#"umask 022
        mkdir old/gone new/added
        echo a | tee old/gone/file new/added/file old/run new/run old/to-link new/to-file
        touch 'old/was empty' 'new/is empty'
        chmod 755 new/run new/added/file
        for link in old/link old/to-file old/unlinked; do ln -s crlf $link; done
        for link in new/link new/to-link new/linked; do ln -s run $link; done
        latin1=$(printf 'new/\351')
        echo a | tee old/private new/private $latin1
        chmod 640 new/private
        for tree in old new; do "$GV" push $tree --name site; done
        # These changes are only listed.
        cp -p old/binary old/private new
        rm $latin1
        list() { find $1 -type f -printf '%P %m\n' | sort; }
        for apply in 'patch -p1 --fuzz 0' 'git apply'; do
            cp -a old copy
            "$GV" diff site | (cd copy && GIT_DIR=none $apply)
            diff -r --no-dereference copy new
            test "$(list copy)" = "$(list new)"
            rm -r copy
        done"#;
    assert!(shell(&workspace, script).stderr.contains("the patch is incomplete"));
}

#[tokio::test(flavor = "multi_thread")]
async fn viewers_list_every_owners_names_and_histories_but_read_no_content() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let [admin, ci, viewer, other] =
        [("ann", UserRole::Admin), ("ci", UserRole::User), ("vic", UserRole::Viewer), ("oz", UserRole::User)]
            .map(|(user, role)| add_user_with_token(fleet.server.dir(), user, role));
    let run = |token: &str, args: &str| {
        Outcome::from(
            workspace.command(args).env_remove("GRAPEVINE_USER").env("GRAPEVINE_TOKEN", token).output().unwrap(),
        )
    };
    let watch = Process::shell(&format!("GRAPEVINE_TOKEN={viewer} exec {:?} watch --url {} >&2", binary(), fleet.url));
    watch.wait_for_log("machine");
    for content in ["one", "two"] {
        workspace.write("conf", content);
        assert_eq!(run(&ci, "push conf -m line\u{1b}[1m\nbody").status, Some(0));
    }
    watch.wait_for_log("ci/conf");
    assert_eq!(run(&admin, "rollback ci/conf").status, Some(0));

    assert!(run(&viewer, "ls --all ci/").stdout.lines().nth(1).unwrap().starts_with("ci/conf  v3"));
    assert!(run(&viewer, "history ci/conf").stdout.ends_with("line\u{fffd}[1m\n"));
    let versions: Vec<VersionOut> = serde_json::from_str(&run(&viewer, "history ci/conf --json").stdout).unwrap();
    assert_eq!(
        versions.iter().map(|it| it.note.publisher.as_deref().unwrap()).collect::<Vec<_>>(),
        ["ann", "ci", "ci"]
    );
    assert_eq!(versions[0].note.origin, Some(Origin::Rollback { version: 1 }));
    assert_eq!(run(&other, "ls --all").stdout.lines().count(), 1);
    assert_eq!(run(&other, "history ci/conf").status, Some(2));

    let url = format!("{}/files/{}", fleet.url, versions[0].file.id);
    for token in [&viewer, &other, &admin] {
        let response = reqwest::Client::new().get(format!("{url}/diff")).bearer_auth(token).send().await.unwrap();
        assert_eq!(response.status(), 404);
    }
    let promote = reqwest::Client::new().request(Method::POST, format!("{url}/promote")).bearer_auth(&other);
    assert_eq!(promote.json(&serde_json::json!({ "target": "mine" })).send().await.unwrap().status(), 404);
    assert_eq!(run(&admin, "promote conf prod --user ci").status, Some(0));
    assert_eq!(run(&ci, "pull prod -").stdout, "one");
    assert!(run(&admin, "diff ci/conf").stdout.contains("-two"));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn history_tells_who_published_what_and_survives_a_restart() {
        history_tells_who_published_what_and_how_it_went(&mut Fleet::cluster(0, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn peers_fetch_only_the_changes_of_promoted_versions() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let deploy =
            |name: &str| fleet.peer(name, &["--deploy", &format!("alice/{name}={}", workspace.path(name).display())]);
        let [staging, prod] = ["staging", "prod"].map(deploy);
        for name in ["staging", "prod"] {
            fleet.wait_for_machine(name, MachineState::Online).await;
        }
        let mut content = random_bytes(2, 5 << 20);
        for round in 0..3 {
            content[round << 20] ^= 1;
            workspace.write("app", &content);
            for (peer, args) in [(&staging, "push app --name staging"), (&prod, "promote staging prod")] {
                let report: PushReport = workspace.json(&format!("{args} --wait 1m"));
                let fetched = peer.wait_for_file(&report.published.file, &content);
                assert!(round == 0 || fetched < 1 << 20, "`{args}` made a peer fetch {fetched} bytes");
            }
        }
    }

    #[test]
    fn diff_and_dry_run_list_paths_modes_and_lines() {
        let fleet = Fleet::open(0, &["--keep-versions", "2"]);
        let workspace = Workspace::new(&fleet);
        for (path, content) in [("conf", "a\n\tb\n"), ("gone", ""), ("run", "x"), ("same", "same")] {
            workspace.write(&format!("site/{path}"), content);
            fs::set_permissions(workspace.path(&format!("site/{path}")), Permissions::from_mode(0o644)).unwrap();
        }
        workspace.write("site/image", [0, 1]);
        assert!(workspace.run("push site --dry-run").starts_with("site, from nothing to this push: 5 added\n"));
        workspace.refuses("history site", "you have no file named");
        workspace.run("push site");
        assert_eq!(workspace.run("push site --dry-run"), "site, from v1 to this push: no changes\n");

        workspace.write("site/conf", "a\r\n\tb\n\u{1b}[2J\n");
        workspace.write("site/image", [0, 2]);
        fs::remove_file(workspace.path("site/gone")).unwrap();
        fs::set_permissions(workspace.path("site/run"), Permissions::from_mode(0o755)).unwrap();
        symlink("conf", workspace.path("site/li\nnk")).unwrap();
        let changes = "1 added, 1 removed, 3 changed\n\
            changed conf (5 B -> 11 B)\n@@ -1,2 +1,3 @@\n-a\n+a^M\n \tb\n+\u{fffd}[2J\n\
            removed gone\n\
            changed image (2 B -> 2 B)\n\
            added li nk (symlink to conf, mode 0777)\n\
            changed run (mode 0644 -> 0755)\n";
        assert_eq!(workspace.run("push site --dry-run"), format!("site, from v1 to this push: {changes}"));
        workspace.run("push site --if-version 1");
        let on_terminal = shell(&workspace, r#"script -qec '"$GV" diff site' /dev/null"#).stdout;
        assert_eq!(on_terminal.replace("\r\n", "\n"), format!("site, from v1 to v2: {changes}"));
        assert!(workspace.run("diff site 2 v1").starts_with("site, from v2 to v1: 1 added, 1 removed, 3 changed\n"));

        for number in 0..1200 {
            workspace.write(&format!("site/many/{number:04}"), "line\n");
        }
        workspace.refuses("push site --if-version 1", "site is at v2, not v1; nothing was published");
        workspace.refuses("push site --if-version 0", "site already exists, at v2");
        workspace.refuses("push site --name other --if-version 3", "does not exist, but v3 was expected");
        workspace.refuses(&format!("push site -m {}", "x".repeat(1001)), "the limit is 1000");
        workspace.run("push site");
        let diff: DiffOut = workspace.json("diff site");
        assert_eq!([diff.added, diff.changes.len() as u64], [1201, 1000]);
        assert_eq!(diff.changes.iter().filter(|change| change.patch.is_some()).count(), 100);
        assert!(
            workspace.run("diff site").ends_with("… omitted: the lines of the later files, and 201 more changes\n")
        );
        workspace.refuses("diff site 1 3", "pruned");
        workspace.refuses("diff site 2 9", "site has no such version");
        workspace.write("file", "text");
        workspace.run("push file");
        workspace.write("file", "a\rb\n");
        assert!(workspace.run("push file --dry-run").ends_with("\n+a^Mb\n"));
        workspace.refuses("promote file site", "only one of the two names is a directory");
    }
}
