//! Files that a service writes into its release outlive it.

use std::fs;
use std::path::{Path, PathBuf};

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;

use crate::content::random_bytes;
use crate::support::disk::small_disk;

/// Returns the directory for what the service writes in the release.
#[track_caller]
fn push(workspace: &Workspace, live: &Path, page: impl AsRef<[u8]>) -> PathBuf {
    workspace.write("site/page", page);
    workspace.run("push site --wait 1m");
    live.canonicalize().unwrap().with_extension("displaced")
}

fn status(workspace: &Workspace) -> String {
    let outcome = workspace.expect(0, "status site");
    outcome.stdout + outcome.stderr.as_str()
}

#[tokio::test(flavor = "multi_thread")]
async fn added_and_edited_files_are_set_aside_and_named_but_not_those_of_check_or_python() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let live = workspace.path("live");
    let deployment =
        Deployment::new("alice/site", &live).shell("check", "mkdir var && echo schema | tee var/built >var/db");
    let _machine = fleet.new_machine("web").deploy(&deployment).start().await;
    workspace.write("site/settings", "published");

    let first = push(&workspace, &live, "a");
    for file in ["uploads/invoice", "var/db", "settings", "__pycache__/shop.cpython-313.pyc"] {
        workspace.write(&format!("live/{file}"), "the only copy");
    }
    let second = push(&workspace, &live, "b");
    let named = "the service has written settings, uploads/invoice, var/db in an earlier release";
    eventually("status names the files at once", async || status(&workspace).contains(named)).await;
    push(&workspace, &live, "c");
    push(&workspace, &live, "d");

    eventually("both releases are deleted", async || !second.with_extension("").exists()).await;
    let [from, to] = [first.join("added"), first.parent().unwrap().with_file_name(".live.shared")];
    let remedy = format!("list such paths in `shared` and move the files from {} to {}", from.display(), to.display());
    eventually("status says where they are now", async || status(&workspace).contains(&remedy)).await;
    assert!(status(&workspace).contains(named));
    for file in ["uploads/invoice", "var/db", "settings"] {
        assert_eq!(fs::read_to_string(first.join("added").join(file)).unwrap(), "the only copy");
    }
    assert!(!second.exists());

    fs::remove_dir_all(first).unwrap();
    push(&workspace, &live, "e");
    eventually("the warning ends", async || !status(&workspace).contains("has written")).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_oldest_files_go_when_a_release_needs_their_space() {
        let Some(disk) = small_disk(10) else { return };
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let live = disk.join("live");
        let _machine = fleet.new_machine("web").deploy(&Deployment::new("alice/site", &live)).start().await;

        let set_aside = ["a", "b"].map(|page| {
            let displaced = push(&workspace, &live, page);
            fs::write(live.join("upload"), random_bytes(1, 4 << 20)).unwrap();
            displaced
        });
        push(&workspace, &live, "c");
        push(&workspace, &live, "d");
        eventually("both are set aside", async || set_aside.iter().all(|it| it.join("added/upload").exists())).await;

        // Deleting them would not make room for this one.
        workspace.write("site/page", random_bytes(2, 12 << 20));
        workspace.expect(1, "push site --wait 1m");
        assert_eq!(set_aside.each_ref().map(|it| it.exists()), [true, true]);

        push(&workspace, &live, random_bytes(3, 4 << 20));
        assert_eq!(set_aside.map(|it| it.exists()), [false, true]);
    }
}
