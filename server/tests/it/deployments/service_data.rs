//! Deployments leave a service, its data and its processes alone.

use std::cmp::Ordering;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::process::Command;

use grapevine_control::wire::machine::MachineOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::MachineState;

use crate::content::random_bytes;
use crate::deployments::{Site, UNSTAGED};
use crate::support::disk::{DiskFiller, Mount, leave_free, small_disk};

#[tokio::test]
async fn failing_commands_cannot_change_the_live_release_through_links() {
    let site = Site::start("", &[]).await;
    site.workspace.write("site/generated", "published");
    site.push("good", 0);
    let modified = || site.workspace.path("srv/live/generated").metadata().unwrap().modified().unwrap();
    let before = modified();
    // The reload has changed the file in a linked release, so the revert makes the published one newer.
    for (step, age) in [("check", Ordering::Equal), ("reload", Ordering::Greater)] {
        let script =
            format!("#!/bin/sh\nif [ $1 = {step} ] && grep -q bad page; then echo new >generated; exit 1; fi\n");
        write_script(site.workspace.path("hook.new"), script);
        fs::rename(site.workspace.path("hook.new"), site.workspace.path("hook")).unwrap();
        assert!(site.push(&format!("bad {step}"), 1).contains(&format!("failed: {step}: ")));
        let is_intact =
            async || site.workspace.read("srv/live/generated") == "published" && modified().cmp(&before) == age;
        eventually("the live file is intact", is_intact).await;
    }
    assert_eq!(site.workspace.read("srv/live/generated"), "published");
}

#[tokio::test]
async fn commands_get_no_secret_and_their_daemons_outlive_the_peer() {
    let mut site = Site::start("", &[]).await;
    let root = site.workspace.path("").display().to_string();
    let daemon = format!("while [ -e {root}/hook ]; do touch {root}/alive; sleep 0.05; done");
    write_script(site.workspace.path("hook"), format!("#!/bin/sh\nenv >{root}/$1.env\n({daemon}) >/dev/null 2>&1 &\n"));
    site.web.stop();
    site.web.variables.push(("GRAPEVINE_AMQP_URL".to_owned(), "amqp://user:hunter2@127.0.0.1".to_owned()));
    site.web.variables.push(("GRAPEVINE_CLUSTER_INVITATION".to_owned(), "gv1.hunter2".to_owned()));
    site.web.restart();
    site.push("a", 0);
    for step in ["check", "reload"] {
        let environment = site.workspace.read(&format!("{step}.env"));
        assert!(environment.contains("GRAPEVINE_PATH=/") && !environment.contains("hunter2"), "{environment}");
    }
    site.web.stop();
    site.web.restart();
    site.workspace.run("status site --wait 1m");
    fs::remove_file(site.workspace.path("alive")).unwrap();
    eventually("the daemon is running", async || site.workspace.path("alive").exists()).await;
}

#[tokio::test]
async fn releases_inherit_the_group_of_a_setgid_parent() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let gid = if rustix::process::geteuid().is_root() { 12 } else { rustix::process::getegid().as_raw() };
    fs::create_dir(workspace.path("www")).unwrap();
    chown(workspace.path("www"), None, Some(gid)).unwrap();
    fs::set_permissions(workspace.path("www"), Permissions::from_mode(0o2750)).unwrap();
    let web = fleet.peer("web", &["--deploy", &format!("alice/site={}", workspace.path("www/app/live").display())]);
    workspace.write("site/assets/logo", "logo");
    workspace.run("push site --wait 1m");
    for path in ["live", "live/assets", "live/assets/logo"] {
        assert_eq!(workspace.path("www/app").join(path).metadata().unwrap().gid(), gid, "{path}");
    }
    fs::set_permissions(workspace.path("site"), Permissions::from_mode(0o700)).unwrap();
    workspace.run("push site --wait 1m");
    web.process().wait_for_log("alice/site has mode 0700, so its group cannot read it");
}

#[tokio::test]
async fn first_accepted_release_seeds_shared_paths_that_the_group_may_write() {
    let gid = if rustix::process::geteuid().is_root() { 12 } else { rustix::process::getegid().as_raw() };
    let site = Site::start(&format!("shared = ['data', 'app.db']\ngroup = {gid}"), &[]).await;
    site.workspace.write("site/fail-check", "");
    site.workspace.write("site/data/seed", "bad");
    site.workspace.write("site/page", "a");
    site.workspace.run("push site --detach");
    site.web.process().wait_for_log("v1 failed");
    fs::remove_file(site.workspace.path("site/fail-check")).unwrap();
    site.workspace.write("site/data/seed", "good");
    site.push("b", 0);
    assert_eq!(site.workspace.read("srv/live/data/seed"), "good");
    for path in ["", "data", "data/seed"] {
        let found = site.workspace.path("srv/.live.shared").join(path).metadata().unwrap();
        assert_eq!((found.gid(), found.mode() & 0o060), (gid, 0o060), "{path}");
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn clean_up_spares_mounted_volumes_and_written_files() {
        let Some(_disk) = small_disk(1) else { return };
        let site = Site::start("", &[]).await;
        for file in ["site/volume/.keep", "site/settings", "site/z/last", "volume/photo", "secret"] {
            site.workspace.write(file, "data");
        }
        site.push("a", 0);
        let first = site.workspace.path("srv/live").canonicalize().unwrap();
        let mounts = [("volume", first.join("volume")), ("secret", first.join("settings"))];
        for (source, target) in &mounts {
            assert!(
                Command::new("mount")
                    .arg("--bind")
                    .arg(site.workspace.path(source))
                    .arg(target)
                    .status()
                    .unwrap()
                    .success()
            );
        }
        for file in ["srv/live/cache/1", "srv/live/cache/2", "srv/live/z/upload", "srv/live/page"] {
            site.workspace.write(file, "written by the service");
        }
        site.push("b", 0);
        site.push("c", 0);
        site.web.process().wait_for_log("is a mount point");
        assert_eq!([site.workspace.read("volume/photo"), site.workspace.read("secret")], ["data"; 2]);
        assert!(!first.join("z/last").exists(), "the published files are deleted");

        for (_, target) in &mounts {
            assert!(Command::new("umount").arg(target).status().unwrap().success());
        }
        site.push("d", 0);
        eventually("the rest is deleted", async || site.releases() == ["v3", "v4"]).await;
        site.web.process().wait_for_log("displaced/added: cache/1, cache/2, page, …;");
    }

    #[tokio::test]
    async fn restart_reports_drift_and_only_a_push_repairs_it() {
        let mut site = Site::start("", &[]).await;
        site.workspace.write("site/assets/logo", "logo");
        site.push("a", 0);
        let logo = site.workspace.path("srv/live/assets/logo");
        for is_deleted in [false, true] {
            site.web.stop();
            site.take_hook_runs();
            site.workspace.write("srv/live/upload", "upload");
            if is_deleted { fs::remove_file(&logo) } else { fs::write(&logo, "edit") }.unwrap();
            site.web.restart();
            let expected = "web: alice/site has 1 file modified or deleted locally (assets/logo)";
            eventually("drift is reported", async || site.workspace.run("machines").contains(expected)).await;
            site.workspace.run("status site --wait 1m");
            assert_eq!((site.take_hook_runs(), site.workspace.read("srv/live/upload")), (vec![], "upload".to_owned()));

            assert!(site.push("a", 0).starts_with("site v1: 1 of 1"));
            assert_eq!(site.take_hook_runs(), ["check a a", "reload a a"]);
            assert_eq!(fs::read(&logo).unwrap(), b"logo");
            site.fleet.wait_for_machines(|machines| machines[0].conditions.is_empty()).await;
        }

        // A new time is not drift, and a push finds an edit that no search has seen yet.
        fs::File::open(&logo).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        site.push("a", 0);
        assert_eq!(site.take_hook_runs(), [""; 0]);
        fs::write(&logo, "edit").unwrap();
        site.push("a", 0);
        assert_eq!(fs::read(&logo).unwrap(), b"logo");
    }

    #[tokio::test]
    async fn reload_of_the_restored_release_is_retried_until_the_service_is_back() {
        let site = Site::start(UNSTAGED, &[]).await;
        site.push("good", 0);
        site.take_hook_runs();
        site.workspace.write("refuse-reload", "the database is down");
        let report = site.push("new", 1);
        assert!(
            report.contains("web  failed  the service may be down: reloading v1 fails: the database is down"),
            "{report}"
        );
        fs::remove_file(site.workspace.path("refuse-reload")).unwrap();
        let is_back = async || site.workspace.expect(1, "status site").stdout.contains("failed  reload: the database");
        eventually("the service is back", is_back).await;
        let mut runs = site.take_hook_runs();
        assert!(runs.len() > 4, "{runs:?}");
        runs.dedup();
        assert_eq!(runs, ["check new good", "reload new new", "reload good good"]);
        site.push("new", 0);
    }

    #[tokio::test]
    async fn predecessor_gives_way_on_a_small_disk_whose_space_is_reported() {
        let Some(disk) = small_disk(10) else { return };
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let [ops] = grapevine_testbed::ports::free_ports().map(|port| format!("127.0.0.1:{port}"));
        let deploy = format!("alice/model={}", disk.join("live").display());
        let _web = fleet.peer("web", &["--deploy", &deploy, "--ops-listen", &ops]);
        for version in 1..=3 {
            workspace.write("model/weights", vec![version; 4 << 20]);
            workspace.run("push model --wait 1m");
        }
        assert!(fs::read(disk.join("live/weights")).unwrap() == vec![3; 4 << 20]);

        let _filler = DiskFiller::fill(&disk);
        let is_full = |all: &Vec<MachineOut>| all[0].free_bytes == Some(0) && all[0].disks.len() == 2;
        fleet.wait_for("/machines", is_full).await;
        let table = workspace.run("machines");
        assert!(table.contains("0 B (deployment-1), ") && table.contains(" (data)"), "{table}");
        let metrics = reqwest::get(format!("http://{ops}/metrics")).await.unwrap().text().await.unwrap();
        assert!(metrics.contains("grapevine_disk_free_bytes{directory=\"deployment-1\"} 0\n"), "{metrics}");
    }

    /// These file systems clone files, and free deleted ones in the background.
    #[tokio::test]
    async fn predecessor_gives_way_on_btrfs_and_xfs_only_if_that_frees_enough() {
        let Some(disk) = small_disk(1) else { return };
        for kind in ["btrfs", "xfs"] {
            let fleet = Fleet::cluster(0, &[]);
            let workspace = Workspace::new(&fleet);
            let _mounted = Mount::image(kind, &workspace.path("image"), &disk);
            let _web =
                fleet.peer("web", &["--keep-free", "0", "--deploy", &format!("alice/model={}/live", disk.display())]);
            fleet.wait_for_machine("web", MachineState::Online).await;
            let push = |file: &str, seed: u64, mib: usize, status: i32| {
                workspace.write(file, random_bytes(seed, mib << 20));
                workspace.expect(status, "push model --wait 1m")
            };
            push("model/weights", 1, 20, 0);
            push("model/weights", 2, 20, 0);
            leave_free(&disk, "filler", 6 << 20);
            workspace.run("policy model --soak 0");
            push("model/weights", 3, 16, 0);

            push("model/small", 4, 0, 0);
            let has_release = |prefix: &[u8]| {
                let is_release = |entry: fs::DirEntry| {
                    entry.path().is_dir() && entry.file_name().as_encoded_bytes().starts_with(prefix)
                };
                fs::read_dir(disk.join(".live.releases")).unwrap().flatten().any(is_release)
            };
            // The peer prunes after its report, which would free space again.
            eventually("v2 is deleted", async || !has_release(b"v2-")).await;
            leave_free(&disk, "more", 6 << 20);
            push("model/large", 5, 12, 1);
            assert!(has_release(b"v3-"), "{kind}");
        }
    }

    #[tokio::test]
    async fn drift_is_reported_while_a_newer_version_fails() {
        let site = Site::start("", &[]).await;
        site.push("good", 0);
        site.workspace.write("srv/live/page", "edited");
        site.workspace.write("site/fail-check", "");
        site.workspace.run("push site --detach");
        site.web.process().wait_for_log("alice/site has 1 file modified or deleted locally (page)");
    }
}
