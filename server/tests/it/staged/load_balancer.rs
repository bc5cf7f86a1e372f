//! Six real services behind nginx, under constant requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::write_script;
use shared::wire::fleet::MachineState;
use tokio::task::JoinSet;

/// Serves the release's `page` until its PID file is gone. A page of `crash` ends it after its first health check.
const APP: &str = r#"
import os, pathlib, socket, sys

page = pathlib.Path("page").read_bytes()
pid_file = pathlib.Path(sys.argv[2])
with socket.create_server(("127.0.0.1", int(sys.argv[1]))) as server:
    server.settimeout(0.1)
    pid_file.write_text(str(os.getpid()))
    while pid_file.exists():
        try:
            connection, _ = server.accept()
        except socket.timeout:
            continue
        with connection:
            request = connection.recv(65536)
            connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(page), page))
        if page == b"crash" and request.startswith(b"GET /health"):
            break
pathlib.Path(sys.argv[2] + ".stopped").touch()
"#;

/// Takes the port and the machine's directory. The service is down in between.
const RESTART: &str = r#"#!/bin/sh -e
echo "$(basename "$2") $(cat page)" >>"$2/../reloads"
if [ -e "$2/pid" ]; then
    rm "$2/pid"
    until [ -e "$2/pid.stopped" ]; do sleep 0.05; done
    rm "$2/pid.stopped"
fi
python3 -S app.py "$1" "$2/pid" >/dev/null 2>&1 &
until [ -s "$2/pid" ]; do sleep 0.05; done
"#;

#[tokio::test(flavor = "multi_thread")]
async fn restarts_and_a_crashing_release_cause_no_failed_request() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    write_script(workspace.path("restart"), RESTART);
    workspace.write("site/app.py", APP);
    let root = workspace.path("").display().to_string();
    let [front, ports @ ..] = free_ports::<7>();
    let mut peers = Vec::new();
    for port in ports {
        let name = format!("web-{port}");
        let reload = format!("reload = ['{root}restart', {port}, '{root}{name}']");
        let health = format!("health = ['curl', '-fsS', '--noproxy', '*', 'http://127.0.0.1:{port}/health']");
        peers.push(fleet.peer(
            &name,
            &["--deploy", &format!("{{ name = 'alice/site', path = '{root}{name}/live', {reload}, {health} }}")],
        ));
        fleet.wait_for_machine(&name, MachineState::Online).await;
    }
    let push = |page: &str, status| {
        workspace.write("site/page", page);
        workspace.expect(status, "push site --wait 2m").stdout
    };
    push("one", 0);
    workspace.run("policy site --stages 1,50%,100% --max-parallel 2 --soak 500ms");
    let upstream = ports.map(|port| format!("server 127.0.0.1:{port} max_fails=0;")).concat();
    let http = format!(
        "upstream web {{ {upstream} }} server {{ listen 127.0.0.1:{front}; location / {{ proxy_pass http://web; }} }}"
    );
    let _nginx = Nginx::start(&http, front).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let mut client = JoinSet::new();
    client.spawn(request_until(front, Arc::clone(&is_over)));

    assert_eq!(push("two", 0), "site v2: 6 of 6 machines done\n");
    let report = push("crash", 1);
    assert!(
        report.contains("failed: health: curl: ") && report.ends_with("aborted; all 6 machines are on v2\n"),
        "{report}"
    );
    is_over.store(true, Ordering::Relaxed);
    let pages = client.join_next().await.unwrap().unwrap();
    assert!(pages.contains("one") && pages.contains("two"), "{pages:?}");
    let reloads = workspace.read("reloads");
    let count = |page: &str| reloads.lines().filter(|line| line.ends_with(page)).count();
    assert_eq!(["one", "two", "crash"].map(count), [6, 7, 1], "{reloads}");
}

/// Returns the pages that were served. Panics at the first failed request.
async fn request_until(port: u16, is_over: Arc<AtomicBool>) -> BTreeSet<String> {
    let client = reqwest::Client::new();
    let mut pages = BTreeSet::new();
    while !is_over.load(Ordering::Relaxed) {
        let response = client.get(format!("http://127.0.0.1:{port}/")).send().await.unwrap();
        pages.insert(response.error_for_status().unwrap().text().await.unwrap());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    pages
}
