//! The `trace` command and route, and their alias `way`.

use grapevine_testbed::process::grapevine;

use crate::support::app::App;

#[tokio::test(flavor = "multi_thread")]
async fn command_and_route_work_under_both_names() {
    let app = App::start().await;
    let file = app.upload("alice", "plan.txt", "x").await;
    for name in ["trace", "way"] {
        let (code, stdout, stderr) = grapevine(&[name, "plan.txt", &app.url(""), "--user", "alice"]);
        assert!(code == 0 && stdout.starts_with("plan.txt v1: "), "{name}: {stdout}{stderr}");
        let path = format!("/files/{}/{name}", file.id);
        let response = app.get("alice", &path).await;
        assert_eq!(response.status(), 200, "{path}");
        assert!(response.text().await.unwrap().starts_with("plan.txt v1: "), "{path}");
        assert_eq!(app.get("bob", &path).await.status(), 404, "{path}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn file_is_found_by_exact_name_among_partial_matches() {
        let app = App::start().await;
        let meant = app.upload("alice", "plan 1&2", "x").await;
        for number in 0..120 {
            app.upload("alice", &format!("old plan 1&2 {number}"), "x").await;
        }
        let trace = |file: &str| grapevine(&["trace", file, &app.url(""), "--user", "alice"]);
        for file in ["plan 1&2", &meant.id] {
            let (code, stdout, stderr) = trace(file);
            assert!(code == 0 && stdout.starts_with("plan 1&2 v1: "), "{stdout}{stderr}");
        }
        let (code, _, stderr) = trace("1&2");
        assert!(code == 1 && stderr.contains("no visible file has the name or ID \"1&2\""), "{stderr}");
    }
}
