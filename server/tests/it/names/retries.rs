//! Retries of the client commands, through a proxy that cuts connections.

use std::fs;

use grapevine_control::wire::publication::PushReport;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::proxy::{Interruption, Proxy};
use shared::wire::rest::FileOut;

use crate::content::random_bytes;

fn versions(workspace: &Workspace) -> usize {
    workspace.json::<Vec<FileOut>>("history app").len()
}

#[test]
fn cut_upload_is_retried_and_cut_download_resumes() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let content = random_bytes(1, 3_000_000);
    workspace.write("app", &content);
    let pushed = workspace.run_interrupted(
        "push app",
        Proxy::start(fleet.port).interrupt("PUT", Interruption::Request(100_000)),
        || (),
    );
    assert!(pushed.status == Some(0) && pushed.stderr.contains("retrying"), "{pushed:?}");
    assert_eq!(versions(&workspace), 1);
    let pulled = workspace.run_interrupted(
        "pull app copy",
        Proxy::start(fleet.port).interrupt("GET /files", Interruption::Response(100_000)),
        || (),
    );
    assert!(pulled.status == Some(0) && fs::read(workspace.path("copy")).unwrap() == content, "{pulled:?}");
}

#[test]
fn retry_after_a_lost_response_does_not_overwrite_a_later_push() {
    // The rollback below prunes the version that it restores.
    let fleet = Fleet::open(0, &["--keep-versions", "2"]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app", "mine");
    workspace.write("later", "theirs");
    let overtake = || drop(workspace.run("push later --name app"));
    let pushed = workspace.run_interrupted(
        "push app --json",
        Proxy::start(fleet.port).interrupt("PUT", Interruption::Response(0)),
        overtake,
    );
    assert_eq!(serde_json::from_str::<PushReport>(&pushed.stdout).unwrap().published.file.version, 1);
    assert_eq!((workspace.run("pull app -"), versions(&workspace)), ("theirs".to_owned(), 2));

    for (request, args) in [("POST", "rollback app"), ("DELETE", "rm app")] {
        let outcome = workspace.run_interrupted(
            args,
            Proxy::start(fleet.port).interrupt(request, Interruption::Response(0)),
            || (),
        );
        assert!(outcome.status == Some(0) && outcome.stdout.starts_with("app v3: "), "{outcome:?}");
    }
}

#[test]
fn rollback_that_has_committed_succeeds_without_another_attempt() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    for content in ["one", "two"] {
        workspace.write("app", content);
        workspace.run("push app");
    }

    let lost = Proxy::start(fleet.port).interrupt("POST", Interruption::Response(0));
    let outcome = workspace.run_interrupted("rollback app --retry-for 0", lost, || ());
    assert!(outcome.status == Some(0) && outcome.stdout.starts_with("app v3: "), "{outcome:?}");
}

#[test]
fn source_that_changes_during_the_upload_is_not_published() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app/a", "small");
    // Larger than the socket buffers, so that the client is still reading at the pause.
    workspace.write("app/b", random_bytes(2, 32 << 20));
    let edit = || workspace.write("app/a", "edited");
    let outcome = workspace.run_interrupted(
        "push app",
        Proxy::start(fleet.port).interrupt("PUT", Interruption::Pause(100_000)),
        edit,
    );
    assert!(outcome.status == Some(2) && outcome.stderr.contains("changed while it was being read"), "{outcome:?}");
    workspace.refuses("history app", "you have no file named");
}
