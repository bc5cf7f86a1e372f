//! With `hard-links`, a peer links the files of a large release for its successor in advance.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use shared::wire::fleet::MachineState;

use crate::small_changes::{assert_live, linked_deployment, wait_for_spare};

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn skeleton_follows_the_live_release_and_carries_nothing_over() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let deployment =
            linked_deployment(&workspace).shell("check", "test ! -e bad || { echo written >d5/f5; false; }");
        let mut peer = fleet.new_machine("web").deploy(&deployment).start().await;
        for number in 0..1200 {
            workspace.write(&format!("site/d{}/f{number}", number % 10), number.to_string());
        }
        workspace.write("site/last", "last");
        workspace.run("push site --wait 1m");
        let skeleton = wait_for_spare(&workspace).await.metadata().unwrap();
        assert_eq!(skeleton.mode() & 0o777, 0o700);

        workspace.write("live/d1/f1", "a local edit");
        workspace.write("site/d2/f2", "changed");
        fs::remove_file(workspace.path("site/d3/f3")).unwrap();
        fs::remove_dir_all(workspace.path("site/d4")).unwrap();
        workspace.write("site/d4", "was a directory");
        workspace.run("push site --wait 1m");
        assert_live(&workspace);
        assert_eq!(workspace.path("live").metadata().unwrap().ino(), skeleton.ino());

        workspace.run("policy site --soak 0");
        wait_for_spare(&workspace).await;
        workspace.write("site/bad", "");
        workspace.expect(1, "push site --wait 1m");
        fs::remove_file(workspace.path("site/bad")).unwrap();
        assert_live(&workspace);

        // A crash can lose any part of it.
        let skeleton = wait_for_spare(&workspace).await;
        peer.kill();
        fs::remove_dir_all(skeleton.join("d6")).unwrap();
        peer.restart();
        fleet.wait_for_machine("web", MachineState::Online).await;
        workspace.write("site/d7/new", "new");
        workspace.run("push site --wait 1m");
        assert_live(&workspace);
        wait_for_spare(&workspace).await;
        peer.process().wait_for_log("displaced/added: d1/f1;");
    }
}
