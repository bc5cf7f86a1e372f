//! The server's and the peer's parts of an installation. `make test-package` runs `install.sh` itself.

use std::fs;
use std::process::Command;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::write_script;
use reqwest::StatusCode;
use shared::wire::accounts::UserRole;

use crate::access::add_user_with_token;

fn invite(fleet: &Fleet, flags: &str) -> (String, String) {
    let dir = fleet.server.dir().display();
    let command = format!("cluster invite --data-dir {dir} --address {}{flags}", fleet.server.addr);
    let outcome = Workspace::new(fleet).expect(0, &command);
    (outcome.stdout, outcome.stderr)
}

async fn status(fleet: &Fleet, name: &str) -> StatusCode {
    reqwest::get(format!("{}/install/{name}", fleet.url)).await.unwrap().status()
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_line_runs_only_the_served_installer() {
    require(&["curl"]);
    let dist = tempfile::tempdir().unwrap();
    let script = dist.path().join("install.sh");
    fs::write(&script, "echo \"$@\"; cat").unwrap();
    fs::create_dir(dist.path().join("grapevine_1")).unwrap();
    for name in ["grapevine_1.0.0_arm64.deb", "private.key", "grapevine-data.tar.gz", "grapevine_1/a_arm64.deb"] {
        fs::write(dist.path().join(name), "content").unwrap();
    }
    let fleet = Fleet::cluster(0, &["--downloads", dist.path().to_str().unwrap()]);
    add_user_with_token(fleet.server.dir(), "ann", UserRole::Admin);
    assert_eq!(status(&fleet, "grapevine_1.0.0_arm64.deb").await, StatusCode::OK);
    for name in ["private.key", "SHA256SUMS", "grapevine-data.tar.gz", "grapevine_1%2Fa_arm64.deb", ""] {
        assert_eq!(status(&fleet, name).await, StatusCode::NOT_FOUND, "{name}");
    }

    let (stdout, stderr) = invite(&fleet, "");
    let invitation = stdout.strip_prefix("grapevine cluster join ").unwrap();
    let line = stderr.lines().last().unwrap();
    let machine = tempfile::tempdir().unwrap();
    let script_with_line = format!("sudo() {{ \"$@\"; }}; {line}");
    let run = || Command::new("sh").args(["-c", &script_with_line]).current_dir(machine.path()).output().unwrap();
    let expected = format!("install.sh: OK\n--from {}/install --invitation-file -\n{invitation}", fleet.url);
    assert_eq!(String::from_utf8(run().stdout).unwrap(), expected);

    fs::write(&script, "echo replaced").unwrap();
    assert_eq!(String::from_utf8(run().stdout).unwrap(), "install.sh: FAILED\n");
    assert!(!invite(&fleet, " --role bridge").1.contains("curl"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_flag_there_is_no_route_and_no_line() {
    let fleet = Fleet::cluster(0, &[]);
    assert_eq!(status(&fleet, "install.sh").await, StatusCode::NOT_FOUND);
    assert!(!invite(&fleet, "").1.contains("curl"));
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_and_group_come_from_other_name_services() {
    let workspace = Workspace::new(&Fleet::open(0, &[]));
    let getent =
        "#!/bin/sh\ncase $1:$2 in passwd:ldap-user | group:ldap-group) echo \"$2:*:70000:\" ;; *) exit 2 ;; esac";
    write_script(workspace.path("getent"), getent);
    let is_accepted = |owner: &str| {
        let table = format!("name = 'ci/a'\npath = 'live'\nowner = '{owner}'\ngroup = 'ldap-group'");
        workspace.write("peer.toml", format!("[peer]\nport = 9001\ndata-dir = 'data'\n[[peer.deploy]]\n{table}"));
        let mut check = workspace.command("config check --config peer.toml");
        check.env("PATH", workspace.path("")).output().unwrap().status.success()
    };
    assert_eq!(["ldap-user", "nobody-at-all"].map(is_accepted), [true, false]);
}
