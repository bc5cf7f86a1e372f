//! Checks the released output that OpenAPI does not describe: `--json`, and the listeners beside the API.

use std::io::BufReader;
use std::process::Stdio;

use grapevine_base::log_lines::READY;
use grapevine_testbed::wait::eventually;
use rustix::process::Signal;
use serde_json::Value;

use super::installation::{Installation, logged_address};
use super::reloads::Fleet;
use super::snapshot::{Snapshot, Surface, add};
use super::{PACKAGING, V0_7, elements, fields};

/// Lists the fields of `value` as `path.field:type`, and as `path.field` for those that may be null. IDs that serve as
/// keys become `*`.
fn json_items(path: &str, value: &Value) -> Vec<String> {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let mut items = vec![path.to_owned(), format!("{path}:{kind}")];
    for (name, field) in fields(value) {
        let is_id = name.len() >= 32 && name.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
        items.extend(json_items(&format!("{path}.{}", if is_id { "*" } else { name }), field));
    }
    items.extend(elements(value).flat_map(|element| json_items(&format!("{path}[]"), element)));
    items
}

/// Lists the metrics of a scrape as `name:type`, `name{label}` and `name{label=value}`.
fn metric_items(text: &str) -> Vec<String> {
    let mut items = Vec::new();
    for line in text.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            items.push(declaration.replace(' ', ":"));
        } else if let Some((name, rest)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            for pair in rest.split_once('}').unwrap().0.split(',') {
                let (label, value) = pair.split_once('=').unwrap();
                items.extend([format!("{name}{{{label}}}"), format!("{name}{{{label}={}}}", value.trim_matches('"'))]);
            }
        }
    }
    items
}

/// Returns the first JSON value that a command prints, because `watch` never ends.
fn first_value(installation: &Installation, args: &str) -> Value {
    let mut child = installation
        .command()
        .env("GRAPEVINE_DETACH", "true")
        .args(args.split(' '))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let stdout = BufReader::new(child.stdout.take().unwrap());
    let value = serde_json::Deserializer::from_reader(stdout).into_iter().next();
    child.kill().unwrap();
    child.wait().unwrap();
    value.unwrap_or_else(|| panic!("{args} printed nothing")).expect(args)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn json_output_keeps_its_fields() {
        let Fleet { installation, server, .. } = &Fleet::start(Installation::of(V0_7)).await;
        installation.run(&format!("cluster invite --address {} --data-dir server", server.contact()));
        let snapshot = Snapshot::of("output.txt");
        let mut current = Surface::new();
        for args in snapshot.subjects() {
            add(&mut current, args, json_items("$", &first_value(installation, args)));
        }
        snapshot.assert_nothing_removed(&current);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn other_listeners_keep_their_routes_and_fields() {
        let mut installation = Installation::of(V0_7);
        installation.set("GRAPEVINE_DOWNLOADS", PACKAGING);
        let Fleet { peers, server, installation } = &Fleet::start(installation).await;
        let peer = &peers[0];
        let snapshot = Snapshot::of("listeners.txt");
        let mut current = Surface::new();
        for subject in snapshot.subjects() {
            let (listener, route) = subject.split_once(' ').unwrap();
            let address = match listener {
                "api" => logged_address(&server.process, READY),
                "server-ops" => logged_address(&server.process, "[Ops]"),
                "peer-ops" => logged_address(peer, "[Ops]"),
                _ => logged_address(peer, READY),
            };
            let url = format!("http://{address}{}", route.replace("/files/{id}", &installation.file_route("notes")));
            if subject == "server-ops /ready" {
                // This is the last subject, and it lists the fields of a condition.
                peer.signal(Signal::KILL);
                let page = async || reqwest::get(&url).await.unwrap().text().await.unwrap();
                eventually("the peer is offline", async || page().await.contains("machines_offline")).await;
            }
            let response = reqwest::get(url).await.unwrap();
            add(&mut current, subject, [response.status().as_str().to_owned()]);
            let body = response.text().await.unwrap();
            if route == "/metrics" {
                add(&mut current, subject, metric_items(&body));
            } else if let Ok(json) = serde_json::from_str(&body) {
                add(&mut current, subject, json_items("$", &json));
            }
        }
        snapshot.assert_nothing_removed(&current);
    }
}
