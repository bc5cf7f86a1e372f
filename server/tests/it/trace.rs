//! File lookup in the command that prints a propagation trace.

use crate::durability::grapevine;
use crate::support::app::App;

#[tokio::test(flavor = "multi_thread")]
async fn file_is_found_by_exact_name_among_partial_matches() {
    let app = App::start().await;
    let meant = app.upload("alice", "plan 1&2", "x").await;
    for number in 0..120 {
        app.upload("alice", &format!("old plan 1&2 {number}"), "x").await;
    }
    let trace = |file: &str| grapevine(&["way", file, &app.url(""), "--user", "alice"]);
    for file in ["plan 1&2", &meant.id] {
        let (code, stdout, stderr) = trace(file);
        assert!(code == 0 && stdout.starts_with("plan 1&2 v1: "), "{stdout}{stderr}");
    }
    let (code, _, stderr) = trace("1&2");
    assert!(code == 1 && stderr.contains("Not found"), "{stderr}");
}
