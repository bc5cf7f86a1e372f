//! Names that the peers know and the server's catalogue does not.

use std::process::Command;

use grapevine_control::wire::publication::PushReport;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::rest::{FileOut, RecoverOut};

fn shell(workspace: &Workspace, fleet: &Fleet, script: &str) {
    let mut command = Command::new("sh");
    assert!(
        command
            .args(["-ec", script])
            .arg(fleet.server.dir())
            .current_dir(workspace.path(""))
            .status()
            .unwrap()
            .success()
    );
}

#[tokio::test]
async fn second_server_refuses_a_name_of_the_first() {
    let fleet = Fleet::cluster(0, &[]);
    let (second, first) = (fleet.second_server(), Workspace::new(&fleet));
    first.write("app", "one");
    let file = first.json::<PushReport>("push app").published.file;
    let knows_file = async || {
        let response = second.request(Method::POST, "/recover").send().await.unwrap();
        !response.json::<RecoverOut>().await.unwrap().elsewhere.is_empty()
    };
    eventually("the second server has the update", knows_file).await;
    first.refuses(&format!("push app --url {}", second.url), "POST /recover?origin=");
    assert_eq!(fleet.get::<Vec<FileOut>>("/names").await[0].id, file.id);
    assert_eq!(second.get::<Vec<FileOut>>("/names").await, []);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn push_after_a_stale_restore_continues_the_files_that_peers_know() {
        let mut fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let push = |name: &str, content: &str| {
            workspace.write("input", content);
            workspace.json::<PushReport>(&format!("push input --name {name} --wait")).published.file
        };
        let _peers = fleet.peers(1).await;
        push("updated", "old");
        push("recreated", "old");
        fleet.server.stop();
        shell(&workspace, &fleet, r#"cp -a "$0" backup"#);
        fleet.server.restart();
        workspace.run("rm recreated");
        let newer = [push("created", "new"), push("updated", "new"), push("recreated", "new")];

        fleet.server.stop();
        shell(&workspace, &fleet, r#"rm -r "$0"/* && cp -a backup/* "$0""#);
        fleet.server.restart();
        for known in newer {
            // "old" is what the restored catalogue has, but no longer what the machines have.
            let pushed = push(&known.filename, "old");
            assert_eq!((pushed.id, pushed.version), (known.id, known.version + 1), "{}", known.filename);
        }
        assert_eq!(fleet.get::<Vec<FileOut>>("/files").await.len(), 3);
    }
}
