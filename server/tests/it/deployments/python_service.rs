//! A Python service with a virtualenv and uploads, through restarts, a rejected version and a rollback.

use std::fs;
use std::process::Command;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::write_script;
use serde_json::json;

/// Stores a PUT in `uploads`, logs to a published file, and ends when its PID file is gone.
const APP: &str = r#"
import http.server, os, pathlib, sys
import greeting

class Handler(http.server.BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        pathlib.Path("uploads" + self.path).write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.do_GET()

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(" ".join([greeting.TEXT, *sorted(os.listdir("uploads"))]).encode())

if __name__ == "__main__":
    server = http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
    server.timeout = 0.2
    sys.stderr = open("access.log", "a", buffering=1)
    pid_file = pathlib.Path(sys.argv[2])
    pid_file.write_text(str(os.getpid()))
    while pid_file.exists():
        server.handle_request()
    server.server_close()
    pathlib.Path(sys.argv[2] + ".stopped").touch()
"#;

/// Takes the port and the machine's directory.
const RESTART: &str = r#"#!/bin/sh -e
echo "$GRAPEVINE_VERSION" >>"$2/reloads"
if [ -e "$2/pid" ]; then
    rm -f "$2/pid.stopped" "$2/pid"
    until [ -e "$2/pid.stopped" ]; do sleep 0.05; done
fi
.venv/bin/python app.py "$1" "$2/pid" >/dev/null 2>&1 &
until [ -s "$2/pid" ]; do sleep 0.05; done
"#;

struct Machine {
    name: &'static str,
    port: u16,
    peer: Node,
}

impl Machine {
    async fn start(fleet: &Fleet, workspace: &Workspace, name: &'static str) -> Self {
        let [port] = free_ports();
        let dir = workspace.path(name);
        let deployment = Deployment::new("alice/app", dir.join("live"))
            .with("reload", json!([workspace.path("restart"), port, dir]))
            .with("check", ["env", ".venv/bin/python", "-c", "import app"]);
        workspace.write(&format!("{name}/peer.toml"), deployment.table());
        let peer = fleet.new_machine(name).config(&dir.join("peer.toml")).start().await;
        Self { name, port, peer }
    }

    /// Uploads a file, and returns the greeting and the names of all uploads.
    async fn upload(&self, name: &str) -> String {
        let request = reqwest::Client::new().put(format!("http://127.0.0.1:{}/{name}", self.port)).body("data");
        request.send().await.unwrap().text().await.unwrap()
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn service_is_reloaded_only_by_good_releases_and_keeps_its_uploads() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        write_script(workspace.path("restart"), RESTART);
        for (path, text) in [("app/app.py", APP), ("app/access.log", ""), ("app/uploads/0", "")] {
            workspace.write(path, text);
        }
        let venv = workspace.path("app/.venv");
        assert!(
            Command::new(program("python3"))
                .args(["-m", "venv", "--without-pip"])
                .arg(&venv)
                .status()
                .unwrap()
                .success()
        );
        let module =
            venv.join("lib").read_dir().unwrap().next().unwrap().unwrap().path().join("site-packages/greeting.py");
        let push = |code: &str, status| {
            fs::write(&module, code).unwrap();
            workspace.expect(status, "push app --wait 1m").stdout
        };
        let mut machines =
            [Machine::start(&fleet, &workspace, "web-1").await, Machine::start(&fleet, &workspace, "web-2").await];
        let upload = async |machines: &[Machine], name: &str, expected: &str| {
            for machine in machines {
                assert_eq!(machine.upload(name).await, expected);
            }
        };
        push("TEXT = 'one'", 0);
        upload(&machines, "1", "one 0 1").await;

        // Release 0.2.0 has no `shared` key and writes no inventories, so this is the state that an upgrade finds.
        for machine in &mut machines {
            machine.peer.stop();
            let releases = workspace.path(machine.name).join(".live.releases").read_dir().unwrap();
            let files = releases.map(|entry| entry.unwrap().path());
            files
                .filter(|path| path.extension().is_some_and(|end| end == "inventory"))
                .for_each(|path| fs::remove_file(path).unwrap());
            let config = format!("{}/peer.toml", machine.name);
            workspace.write(&config, workspace.read(&config) + "shared = ['uploads']\n");
            machine.peer.restart();
            machine.peer.process().wait_for_log("alice/app has 1 file modified or deleted locally (access.log)");
        }
        upload(&machines, "2", "one 0 1 2").await;
        push("TEXT = 'two'", 0);
        upload(&machines, "3", "two 0 1 2 3").await;

        let report = push("import absent", 1);
        assert!(report.contains("failed: check: ModuleNotFoundError: No module named 'absent'"), "{report}");
        for machine in &mut machines {
            machine.peer.kill();
            machine.peer.restart();
        }
        workspace.run("status app --version 2 --wait 1m");
        upload(&machines, "4", "two 0 1 2 3 4").await;
        push("TEXT = 'regression'", 0);
        upload(&machines, "5", "regression 0 1 2 3 4 5").await;

        workspace.run("rollback app --yes");
        upload(&machines, "6", "two 0 1 2 3 4 5 6").await;
        for machine in &machines {
            assert_eq!(workspace.read(&format!("{}/reloads", machine.name)), "1\n2\n3\n4\n");
        }
    }
}
