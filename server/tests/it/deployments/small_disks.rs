//! Releases, spares and exports share one disk.

use std::fs;
use std::path::Path;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use rustix::fs::statvfs;

use crate::content::random_bytes;
use crate::support::disk::small_disk;

const MIB: u64 = 1 << 20;

/// Publishes a directory of 8 MiB, which gets a spare.
fn publish(workspace: &Workspace, name: &str, seed: u64) {
    for number in 0..32 {
        workspace.write(&format!("{name}/{number}"), random_bytes(seed * 32 + number, 256 << 10));
    }
    workspace.run(&format!("push {name} --detach"));
}

/// Counts the directories with this extension beside the releases of all deployments.
fn count(disk: &Path, extension: &str) -> usize {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    list(disk).flat_map(|dir| list(&dir)).filter(|path| path.extension().is_some_and(|it| it == extension)).count()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn spares_that_are_prepared_together_leave_the_space_that_must_stay_free() {
        let Some(disk) = small_disk(106) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut config = "[[peer.service]]\nname = 'shop'\n".to_owned();
        for (seed, name) in (0..).zip(["a", "b", "c", "d", "e"]) {
            publish(&workspace, name, seed);
            config +=
                &Deployment::new(&format!("alice/{name}"), disk.join(name)).table().replace("peer.", "peer.service.");
        }
        workspace.write("peer.toml", config);

        let machine = fleet.new_machine("web").inside(&disk).config(&workspace.path("peer.toml"));
        let _machine = machine.flags(&["--keep-free=6MiB"]).start().await;
        workspace.run("status --service shop --wait 1m");
        eventually("the spares are complete", async || count(&disk, "next") > 0 && count(&disk, "scratch") == 0).await;

        let space = statvfs(&disk).unwrap();
        assert!(space.f_bavail * space.f_frsize >= 6 * MIB, "{} spares", count(&disk, "next"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn spare_makes_way_for_an_export() {
        let Some(disk) = small_disk(40) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let export = format!("--export={}", disk.join("out").display());
        let machine = fleet.new_machine("web").inside(&disk).deploy(&Deployment::new("alice/site", disk.join("live")));
        let _machine = machine.flags(&["--keep-free=1MiB", &export, "--content=table"]).start().await;
        publish(&workspace, "site", 0);
        eventually("the spare exists", async || count(&disk, "next") == 1).await;

        let table = random_bytes(99, 9 << 20);
        workspace.write("table", &table);
        workspace.run("push table --wait 1m");
        assert!(fs::read(disk.join("out/alice/table")).unwrap() == table);
    }
}
