//! Deleting an artifact that machines deploy.

use reqwest::Method;
use shared::wire::rest::FileOut;

use super::Site;
use crate::support::app::assert_problem;

#[tokio::test]
async fn deployed_artifact_is_deleted_only_by_force() {
    let mut site = Site::start("", &[]).await;
    site.push("one", 0);
    let files: Vec<FileOut> = site.workspace.json("ls");

    for path in ["/names/site".to_owned(), format!("/files/{}", files[0].id)] {
        let request = site.fleet.request(Method::DELETE, &path).header("If-Match", "*");
        assert_problem(request.send().await.unwrap(), 409, "deployed").await;
    }

    // The machine still needs the artifact while it is down, and a new server process knows that.
    site.web.stop();
    site.fleet.server.stop();
    site.fleet.server.restart();
    site.workspace.refuses("rm site", "alice/site is deployed on 1 machine (web), so nothing was deleted");
    site.workspace.run("pull site copy");

    site.workspace.run("rm site --force");
    assert_eq!(site.workspace.json::<Vec<FileOut>>("ls"), []);
}
