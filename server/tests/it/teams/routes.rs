//! Crosses every route of the API with every role, grant and scope.

use futures_util::StreamExt as _;
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::wait::TIMEOUT;
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use self::Action::{Change, Configure, Control, Download, Operate, Publish, Read, See};
use crate::teams::fixture::{BROKEN, Team};

/// In every version of the artifact, and in the output of its failed check.
const CONTENT: &str = "hunter2";
const NAME: &str = "prod/shop";

/// What a request does to an artifact of the user `ci`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// Reads its status.
    See,
    /// Reads what a viewer cannot, although it is no content.
    Read,
    Download,
    /// Prepares an upload, with a request that changes nothing.
    Publish,
    /// Publishes.
    Change,
    Operate,
    /// Operates it in a way that a scoped token cannot.
    Control,
    Configure,
}

/// Each token, with what the manual lets it do.
const CALLERS: [(&str, &[Action]); 13] = [
    ("admin", &[See, Read, Download, Publish, Change, Operate, Control, Configure]),
    ("publisher", &[See, Read, Download, Publish, Change, Operate, Control]),
    ("operator", &[See, Read, Operate, Control]),
    ("reading-publisher", &[See, Read, Download, Publish]),
    ("scoped-owner", &[See, Read, Download, Publish, Change, Operate]),
    ("friend", &[See, Read, Download]),
    ("viewer", &[See]),
    ("demoted", &[See]),
    ("monitor", &[]),
    ("stranger", &[]),
    ("neighbour", &[]),
    ("scoped-elsewhere", &[]),
    ("scoped-publisher", &[]),
];

/// Returns `None` for a route that is about no single artifact.
fn action_of(method: &str, route: &str) -> Option<Action> {
    Some(match (method, route) {
        (
            "GET",
            "/files/{id}"
            | "/files/{id}/diff"
            | "/files/{id}/entries"
            | "/files/{id}/receipts"
            | "/names/{name}"
            | "/peers/{id}/files/{file_id}",
        ) => Download,
        ("GET", "/files/{id}/meta") => Read,
        ("GET", "/chunks/{name}" | "/checksums/{name}") => Publish,
        ("GET", "/shares/{id}") => Configure,
        ("GET", "/locks/{name}" | "/policies/{name}") => See,
        ("GET", _) if route.starts_with("/files/{id}/") => See,
        ("PUT", "/files/{id}" | "/names/{name}")
        | ("POST", "/checks/{name}" | "/files/{id}/promote" | "/files/{id}/retry" | "/sets") => Change,
        ("PUT", "/locks/{name}") | ("POST", "/files/{id}/rollback" | "/services/{name}/restart") => Operate,
        ("DELETE", "/locks/{name}") | ("POST", "/files/{id}/stages/{action}") => Control,
        _ if ["/files/{id}", "/names/", "/policies/", "/shares/"].iter().any(|it| route.starts_with(it)) => Configure,
        _ => return None,
    })
}

/// An artifact with two versions, an aborted rollout, a policy, a lock and shares.
struct Scene {
    team: Team,
    client: Client,
    file: String,
    machine: String,
}

impl Scene {
    async fn start(fleet: &Fleet) -> Self {
        let mut team = Team::start(fleet, &[("web-1", "shop", &["ci/prod/shop"])], &[]).await;
        team.add("ci", "user", &[]);
        for (user, role, grants) in [
            ("publisher", "user", &["publish ci/prod/*"][..]),
            ("operator", "user", &["operate ci/prod/*"]),
            ("demoted", "user", &["publish ci/prod/*"]),
            ("neighbour", "user", &["publish ci/staging/*", "publish admin/*"]),
            ("friend", "user", &[]),
            ("stranger", "user", &[]),
            ("viewer", "viewer", &[]),
            ("monitor", "monitor", &[]),
        ] {
            team.add(user, role, grants);
        }
        team.run("admin", "user change demoted --role viewer");
        team.add_token("reading-publisher", "publisher --read-only");
        team.add_token("scoped-publisher", "publisher --scope *");
        team.add_token("scoped-owner", "ci --scope prod/*");
        team.add_token("scoped-elsewhere", "ci --scope staging/*");

        for (status, page) in [(0, "one"), (0, "two"), (1, BROKEN)] {
            team.push("ci", status, &format!("{page} {CONTENT}"), NAME);
        }
        let machines: Value = serde_json::from_str(&team.run("admin", "machines --json")).unwrap();
        let machine = machines[0]["id"].as_str().unwrap().to_owned();
        Self { file: team.id_of("ci/prod/shop"), team, client: Client::new(), machine }
    }

    /// Undoes what an admitted request may have removed.
    async fn restore(&self) {
        let share = format!("/shares/{}", self.file);
        for (method, path, body) in [
            (Method::PUT, format!("/policies/{NAME}"), json!({ "soak_ms": 0 })),
            (Method::PUT, format!("/locks/{NAME}"), json!({})),
            (Method::POST, share.clone(), json!({ "target_user_id": "friend" })),
            (Method::POST, share, json!({ "target_user_id": "monitor" })),
        ] {
            self.team
                .request(&self.client, "ci", method, &path)
                .json(&body)
                .send()
                .await
                .unwrap()
                .error_for_status()
                .unwrap();
        }
    }

    /// Returns a valid request. One that would publish or delete the artifact has a precondition that fails.
    fn request(&self, who: &str, method: &str, route: &str) -> RequestBuilder {
        let id =
            if route.starts_with("/peers/") || route.starts_with("/machines/") { &self.machine } else { &self.file };
        let name = if route.starts_with("/services/") { "shop" } else { NAME };
        let parameters =
            [("id", id.as_str()), ("file_id", &self.file), ("name", name), ("action", "abort"), ("user", "monitor")];
        let path =
            parameters.iter().fold(route.to_owned(), |path, (key, value)| path.replace(&format!("{{{key}}}"), value));
        let query = match route {
            "/files/{id}/retry" | "/files/{id}/stages/{action}" => "?if_changed_at=never",
            "/checksums/{name}" => "?chunks=0",
            _ => "",
        };

        let path = path.replace(['{', '}'], "0") + query;
        let mut request = self.team.request(&self.client, who, method.parse().unwrap(), &path);
        if method != "GET" {
            request = request.header("if-match", "\"999\"");
        }
        let member = |name| json!({ "name": name, "content_hash": "0".repeat(64) });
        match (method, route) {
            ("PUT", "/files/{id}") => request.multipart(form(NAME, b"other")),
            ("PUT", "/names/{name}") => request.body("other"),
            ("POST", "/files/{id}/promote") => request.json(&json!({ "target": NAME, "version": 1 })),
            ("POST", "/files/{id}/rollback") => request.json(&json!({ "version": 1 })),
            ("POST", "/sets") => request.json(&json!({ "members": [member("ci/prod/shop"), member("ci/prod/env")] })),
            ("POST", "/shares/{id}") => request.json(&json!({ "target_user_id": "monitor" })),
            ("PUT", _) => request.json(&json!({})),
            _ => request,
        }
    }

    /// Sends a request that names the owner, or only its caller, and checks that it reveals nothing more than `actions` allow.
    async fn send(
        &self,
        (who, actions): (&str, &[Action]),
        names_owner: bool,
        method: &str,
        route: &str,
    ) -> StatusCode {
        let request = self.request(who, method, route);
        let response = if names_owner { request.header("x-user-id", "ci") } else { request }.send().await.unwrap();
        let status = response.status();
        let body = response.text().await.unwrap();

        let context = format!("{method} {route} by {who}: {status}: {body}");
        assert!(actions.contains(&Download) || !body.contains(CONTENT), "{context}");
        if status.is_success() && !actions.contains(&See) {
            assert!(!body.contains(&self.file) && !body.contains(NAME), "{context}");
        }
        if status.is_success() && method != "GET" {
            self.restore().await;
        }
        status
    }
}

fn is_refusal(status: StatusCode) -> bool {
    [StatusCode::FORBIDDEN, StatusCode::NOT_FOUND].contains(&status)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_route_gives_each_caller_exactly_its_rights() {
        let fleet = Fleet::cluster(0, &[]);
        let scene = Scene::start(&fleet).await;
        scene.restore().await;
        let description: Value = fleet.get("/openapi.json").await;

        let mut wrong = Vec::new();
        let mut tried = 0;
        for (route, methods) in description["paths"].as_object().unwrap() {
            let route = &route.replace("{*", "{");
            for method in methods.as_object().unwrap().keys().map(|method| method.to_uppercase()) {
                let Some(action) = action_of(&method, route) else {
                    wrong.extend(grants_change_no_permission(&scene, &method, route).await);
                    continue;
                };

                for caller @ (who, actions) in CALLERS {
                    // A file's ID needs no owner, except from an admin.
                    let is_by_id = route.contains("{id}") && !route.ends_with("/promote") && who != "admin";
                    for names_owner in [true].into_iter().chain(is_by_id.then_some(false)) {
                        let status = scene.send(caller, names_owner, &method, route).await;
                        if is_refusal(status) == actions.contains(&action) || status.is_server_error() {
                            wrong.push(format!("{method} {route} by {who}, naming the owner: {names_owner}: {status}"));
                        }
                        tried += 1;
                    }
                }
            }
        }
        assert_eq!(wrong, [""; 0]);
        assert!(tried > 600, "too few routes about an artifact in the OpenAPI document: {tried}");
    }

    /// `access::slow::every_route_enforces_documented_roles` has the permissions of the roles on these routes.
    async fn grants_change_no_permission(scene: &Scene, method: &str, route: &str) -> Vec<String> {
        let mut wrong = Vec::new();
        for names_owner in [false, true] {
            let usual = scene.send(("stranger", &[]), names_owner, method, route).await == StatusCode::FORBIDDEN;
            for caller @ (who, _) in CALLERS.into_iter().filter(|(who, _)| *who != "admin") {
                let status = scene.send(caller, names_owner, method, route).await;
                let has_grant = ["publisher", "operator", "neighbour"].contains(&who);
                if has_grant && (status == StatusCode::FORBIDDEN) != usual {
                    wrong.push(format!("{method} {route} by {who}, naming the owner: {names_owner}: {status}"));
                }
            }
        }
        wrong
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lists_show_each_caller_what_it_may_see_and_do() {
        let fleet = Fleet::cluster(0, &[]);
        let scene = Scene::start(&fleet).await;
        let get = async |who, path: &str| -> Value {
            scene.team.request(&scene.client, who, Method::GET, path).send().await.unwrap().json().await.unwrap()
        };

        for path in
            ["/rollouts", "/releases", "/services", "/operations", "/machines", "/events?format=9&releases=true"]
        {
            let listed = get("operator", path).await.to_string();
            assert!(listed.contains(NAME) || listed.contains(&scene.file), "{path}: {listed}");
        }
        for (who, right, may_download, may_restart) in [
            ("admin", "own", true, true),
            ("publisher", "publish", true, true),
            ("operator", "operate", false, true),
            ("reading-publisher", "see", true, false),
            ("viewer", "see", false, false),
        ] {
            let release = &get(who, "/releases").await[0];
            assert_eq!((&release["right"], &release["may_download"]), (&json!(right), &json!(may_download)), "{who}");
            assert_eq!(get(who, "/services/shop").await["may_restart"], may_restart, "{who}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn open_stream_and_wait_follow_a_change_of_grants() {
        let fleet = Fleet::cluster(0, &[]);
        let Scene { team, client, file, .. } = Scene::start(&fleet).await;
        let mut request =
            format!("{}/ws?format=9&releases=true", fleet.url.replace("http", "ws")).into_client_request().unwrap();
        request.headers_mut().insert("authorization", format!("Bearer {}", team.token("stranger")).parse().unwrap());
        let (mut socket, _) = connect_async(request).await.unwrap();

        // Returns the messages before the first one with `word`, and that one.
        let mut read_until = async |word: &str| {
            let mut earlier = String::new();
            loop {
                let Message::Text(text) = timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap() else {
                    continue;
                };
                if text.contains(word) {
                    return (earlier, text.to_string());
                }
                earlier.push_str(&text);
            }
        };
        assert!(!read_until("\"snapshot\"").await.1.contains(&file));

        team.run("admin", "user grant stranger operate ci/prod/*");
        assert!(read_until("\"snapshot\"").await.1.contains(&file));
        team.run("ci", "lock prod/shop");
        assert!(read_until("\"progress\"").await.1.contains(&file));

        let stages = || team.request(&client, "stranger", Method::GET, &format!("/files/{file}/stages?wait=5m"));
        let etag = stages().send().await.unwrap().headers()["etag"].clone();
        let mut waiting = JoinSet::new();
        waiting.spawn(stages().header("if-none-match", etag).send());

        team.run("admin", "user revoke stranger operate ci/prod/*");
        assert!(!read_until("\"snapshot\"").await.1.contains(&file));
        let response = timeout(TIMEOUT, waiting.join_all()).await.unwrap().remove(0).unwrap();
        assert_eq!(response.status(), StatusCode::NOT_FOUND);

        team.push("ci", 0, "three", "prod/shop --despite-lock");
        team.push("stranger", 0, "own", "marker");
        let (earlier, _) = read_until(&team.id_of("stranger/marker")).await;
        assert!(!earlier.contains(&file), "{earlier}");
    }
}
