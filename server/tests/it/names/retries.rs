//! Retries of the client commands, through a proxy that cuts connections.

use shared::wire::names::PushReport;
use shared::wire::rest::FileOut;

use crate::names::proxy::{Cut, proxy, run_through};
use crate::support::client::Workspace;
use crate::support::fleet::Fleet;

fn versions(workspace: &Workspace) -> usize {
    workspace.json::<Vec<FileOut>>("history app").len()
}

#[test]
fn cut_upload_is_retried_and_cut_download_resumes() {
    let fleet = Fleet::open(0, &[]);
    let (workspace, content) = (Workspace::new(&fleet), "0123456789".repeat(300_000));
    workspace.write("app", &content);
    let pushed = run_through(&workspace, &proxy(&fleet, "PUT", Cut::Request(100_000)), "push app", || ());
    assert!(pushed.status == Some(0) && pushed.stderr.contains("retrying"), "{pushed:?}");
    assert_eq!(versions(&workspace), 1);
    let pulled = run_through(&workspace, &proxy(&fleet, "GET /files", Cut::Response(100_000)), "pull app copy", || ());
    assert!(pulled.status == Some(0) && workspace.read("copy") == content, "{pulled:?}");
}

#[test]
fn retry_after_a_lost_response_does_not_overwrite_a_later_push() {
    // The rollback below prunes the version that it restores.
    let fleet = Fleet::open(0, &["--keep-versions", "2"]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app", "mine");
    workspace.write("later", "theirs");
    let overtake = || drop(workspace.run("push later --name app"));
    let pushed = run_through(&workspace, &proxy(&fleet, "PUT", Cut::Response(0)), "push app --json", overtake);
    assert_eq!(serde_json::from_str::<PushReport>(&pushed.stdout).unwrap().published.file.version, 1);
    assert_eq!((workspace.run("pull app -"), versions(&workspace)), ("theirs".to_owned(), 2));

    for (request, args) in [("POST", "rollback app"), ("DELETE", "rm app")] {
        let outcome = run_through(&workspace, &proxy(&fleet, request, Cut::Response(0)), args, || ());
        assert!(outcome.status == Some(0) && outcome.stdout.starts_with("app v3: "), "{outcome:?}");
    }
}

#[test]
fn source_that_changes_during_the_upload_is_not_published() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app/a", "small");
    // Larger than the socket buffers, so that the client is still reading at the pause.
    workspace.write("app/b", vec![1; 64 << 20]);
    let edit = || workspace.write("app/a", "edited");
    let outcome = run_through(&workspace, &proxy(&fleet, "PUT", Cut::Pause(100_000)), "push app", edit);
    assert!(outcome.status == Some(2) && outcome.stderr.contains("changed while it was being read"), "{outcome:?}");
    workspace.refuses("history app", "you have no file named");
}
