//! Archives and destinations that a deployment refuses.

use std::fs;
use std::os::unix::fs::symlink;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use shared::wire::directory::{self, Entry, Kind};
use shared::wire::fleet::RolloutState::Failed;
use shared::wire::rest::FileOut;

use crate::deployments::{Site, UNSTAGED};
use crate::support::disk::small_disk;

#[test]
fn invalid_deployments_stop_the_peer_before_it_starts() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("typo.toml", "[[peer.deploy]]\nname = 'ci/a'\npath = 'a'\nrelaod = ['true']");
    for (args, reason) in [
        ("--deploy ci/a=a", "--data-dir"),
        ("--data-dir data --deploy a=a", "OWNER/NAME"),
        ("--data-dir data --deploy ci/a=a --deploy ci/b=a/b", "overlap"),
        ("--data-dir data --config typo.toml", "unknown key \"relaod\""),
    ] {
        workspace.refuses(&format!("peer --port 0 {args}"), reason);
    }
    assert!(!workspace.path("data").exists());
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn unsafe_archive_leaves_the_live_tree_untouched() {
        let site = Site::start(UNSTAGED, &[]).await;
        site.push("good", 0);
        site.take_hook_runs();
        let outside = site.workspace.path("outside");
        fs::create_dir(&outside).unwrap();
        let file = |path: &str, mode| Entry { path: path.into(), mode, kind: Kind::File { size_bytes: 0 } };
        let link =
            Entry { path: "a".into(), mode: 0o777, kind: Kind::Symlink { target: outside.to_str().unwrap().into() } };
        let mut latest = site.fleet.get::<Vec<FileOut>>("/names").await.remove(0);
        for (entries, reason) in [
            (vec![file(outside.join("x").to_str().unwrap(), 0o644)], "the path is absolute"),
            (vec![file("../../../outside/x", 0o644)], "the path contains `..`"),
            (vec![link, file("a/x", 0o644)], "its parent is a symlink"),
            (vec![file("tool", 0o4755)], "setuid"),
        ] {
            let headers: Vec<u8> = entries.iter().flat_map(Entry::header).collect();
            // Unlike `/names`, this route does not validate archives.
            let archive = [&directory::preamble(), &headers, &directory::TRAILER[..]].concat();
            let target = format!("{}?allow_kind_change=true", latest.id);
            latest = site.fleet.put(&target, latest.version, &latest.filename, &archive).await;
            let rollout = site.fleet.wait_for_states(&latest, &[("web", Failed)]).await;
            assert!(rollout.machines[0].detail.contains(reason), "{rollout:?}");
            site.workspace.refuses("pull site copy", reason);
        }
        assert_eq!(
            (site.live_page(), site.releases(), site.take_hook_runs()),
            ("good".into(), vec!["v1".into()], vec![])
        );
        assert!(outside.read_dir().unwrap().next().is_none() && !site.workspace.path("copy").exists());
    }

    #[tokio::test]
    async fn unmanaged_destination_is_left_alone_until_it_is_moved() {
        let site = Site::start("", &[]).await;
        site.workspace.write("srv/live/page", "mine");
        assert!(site.push("a", 1).contains("is a directory that Grapevine did not create"));

        let [live, moved] = ["srv/live", "srv/moved"].map(|name| site.workspace.path(name));
        site.web.process().freeze();
        fs::rename(&live, &moved).unwrap();
        symlink("moved", &live).unwrap();
        site.web.process().thaw();
        site.web.process().wait_for_log("is a symlink that Grapevine did not create");
        assert_eq!((site.live_page(), site.take_hook_runs()), ("mine".into(), vec![]));

        fs::remove_file(&live).unwrap();
        site.workspace.run("status site --wait 1m");
        assert_eq!([site.live_page(), site.workspace.read("srv/moved/page")], ["a", "mine"]);
    }

    #[tokio::test]
    async fn release_that_does_not_fit_is_refused_but_unchanged_files_need_no_space() {
        let Some(disk) = small_disk(8) else { return };
        let fleet = Fleet::cluster(0, &[]);
        let (workspace, live) = (Workspace::new(&fleet), disk.join("live"));
        let _web = fleet.peer("web", &["--deploy", &format!("alice/site={}", live.display())]);
        workspace.write("site/large", vec![1; 5 << 20]);
        for page in ["a", "b"] {
            workspace.write("site/page", page);
            workspace.run("push site --wait 1m");
        }
        workspace.write("site/large", vec![2; 5 << 20]);
        assert!(workspace.expect(1, "push site --wait 1m").stdout.contains("not enough disk space"));
        assert!(fs::read(live.join("large")).unwrap() == vec![1; 5 << 20]);
    }
}
