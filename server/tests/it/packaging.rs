//! What a packaged installation relies on: units, readiness notification, configuration checks, generated help, and
//! data directories that belong to a service user or an orchestrator.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_base::log_lines::READY;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::{program, require_root};
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::TIMEOUT;

const GRAPEVINE: &str = env!("CARGO_BIN_EXE_grapevine");

fn packaged(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging").join(name)
}

#[test]
fn systemd_accepts_every_unit() {
    // `systemd-analyze` creates this directory on a machine that does not run systemd.
    if !Path::new("/run/systemd").exists() {
        require_root();
    }
    let dir = tempfile::tempdir().unwrap();
    for role in ["server", "peer", "bridge"] {
        let name = format!("grapevine-{role}.service");
        let unit = fs::read_to_string(packaged("systemd").join(&name)).unwrap();
        fs::write(dir.path().join(&name), unit.replace("/usr/bin/grapevine", GRAPEVINE)).unwrap();
        let output =
            Command::new(program("systemd-analyze")).args(["verify", "--man=no"]).arg(dir.path().join(&name)).output();
        let output = output.unwrap();
        // Unknown settings are only warnings.
        let warnings = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !warnings.contains(&name), "{warnings}");
    }
}

#[test]
fn unconfined_drop_in_resets_the_whole_sandbox() {
    let unit = fs::read_to_string(packaged("systemd/grapevine-peer.service")).unwrap();
    let drop_in = fs::read_to_string(packaged("systemd/unconfined.conf")).unwrap();
    let sandbox = unit.split_once("# Sandbox").unwrap().1.lines().skip(1).take_while(|line| !line.is_empty());
    for line in sandbox {
        let key = line.split_inclusive('=').next().unwrap();
        assert!(drop_in.lines().any(|reset| reset.starts_with(key) && reset != line), "{line} stays in force");
    }
}

#[test]
fn services_notify_systemd_of_startup_and_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let socket = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let receive = || {
        let mut buffer = [0; 64];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
    };
    for args in [
        "serve --port 0 --peer-port 0 --peers 0",
        "peer --port 0",
        "bridge --peer 127.0.0.1:1 --amqp-url amqp://127.0.0.1:1",
    ] {
        let mut command = Command::new(GRAPEVINE);
        command.current_dir(dir.path()).env("NOTIFY_SOCKET", dir.path().join("notify"));
        let service = Process::start_via(command, &args.split(' ').collect::<Vec<_>>());
        assert_eq!(receive(), "READY=1");
        assert!(service.terminate().success());
        assert_eq!(receive(), "STOPPING=1");
    }
}

#[test]
fn config_check_validates_every_table() {
    let workspace = Workspace::offline();
    fs::copy(packaged("grapevine.toml"), workspace.path("packaged.toml")).unwrap();
    let report = workspace.run("config check --config packaged.toml");
    assert!(report.contains("[peer] ok\n[serve] ok\npackaged.toml is valid.") && report.contains("--peer"), "{report}");
    for (text, reason) in [
        ("[serve]\nprot = 1", "did you mean \"port\""),
        ("[serve]\n[peer]\nport = 70000", "[peer]: invalid value '70000'"),
        ("[peer]\ndisk-quota = 'much'", "[peer]: invalid value 'much'"),
        ("[serve]\nno-bridge = true", "[serve]: --no-bridge requires --amqp-url"),
        ("[cluster.invite]\nexpires = 'soon'", "[cluster.invite]: invalid value 'soon'"),
        ("[serve]\nops-listen = '127.0.0.1:8000'", "needs another port"),
        ("[peer]\nops-listen = 9750", "expected an IP address and a port"),
        ("log-format = 'xml'", "invalid value 'xml'"),
        ("[serve", "line 1"),
    ] {
        workspace.write("bad.toml", text);
        workspace.refuses("config check bad.toml", reason);
    }
    workspace.refuses("config check missing.toml", "failed to read the configuration file missing.toml");
    workspace.write("windows.toml", "\u{feff}[Serve]\r\nPeer_Port = 7\r\n");
    assert!(workspace.run("config check windows.toml").starts_with("[serve] ok"));
}

#[test]
fn help_omits_the_secrets_of_deployments() {
    let workspace = Workspace::offline();
    let table = "{ name = 'ci/shop', health = { url = 'http://localhost/', headers = { X-Key = 'hunter2' } } }";
    workspace.write("peer.toml", format!("[peer]\ndeploy = [{table}]\nservice = [{table}]\n"));
    let variables = [("GRAPEVINE_CONFIG", "peer.toml"), ("GRAPEVINE_DEPLOY", table), ("GRAPEVINE_SERVICE", table)];
    for (name, value) in variables {
        for args in ["peer --help", "peer -h", "help peer"] {
            let output = workspace.command(args).env(name, value).output().unwrap();
            let help = String::from_utf8_lossy(&output.stdout);
            assert!(help.contains("--deploy") && !help.contains("hunter2"), "{args} with {name}: {output:?}");
        }
    }
}

#[test]
fn container_build_gets_cargos_configuration_and_the_manual() {
    let rules = fs::read_to_string(packaged("../.dockerignore")).unwrap();
    for input in ["!.cargo/config.toml", "!docs", "!CHANGELOG.md"] {
        assert!(rules.lines().any(|rule| rule == input), "{input}");
    }
}

#[test]
fn completions_and_manual_pages_cover_the_commands() {
    let workspace = Workspace::offline();
    workspace.write("completions", workspace.run("completions bash"));
    let script = ". ./completions; COMP_WORDS=(grapevine serve --ops); COMP_CWORD=2; \
                  _grapevine grapevine --ops serve; echo ${COMPREPLY[@]}";
    let completed = Command::new("bash").current_dir(workspace.path("")).args(["-c", script]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&completed.stdout), "--ops-listen\n");
    assert!(workspace.run("completions Fish").contains("no-experiments"));
    workspace.refuses("completions csh", "possible values");
    workspace.run("man .");
    assert!(workspace.read("grapevine-cluster-invite.1").contains("GRAPEVINE_CLUSTER_EXPIRES"));
}

#[tokio::test]
async fn group_writable_volume_is_usable() {
    let mut fleet = Fleet::cluster(1, &[]);
    let (workspace, data) = (Workspace::new(&fleet), fleet.server.dir().display().to_string());
    workspace.run(&format!("user add alice --role admin --data-dir {data}"));
    fleet.server.stop();
    // What Kubernetes does to a volume at each mount if `fsGroup` is set.
    assert!(
        Process::shell(&format!("chmod -R g+rwX {data} && find {data} -type d -exec chmod g+s {{}} +"))
            .wait()
            .success()
    );
    fleet.server.restart();
    fleet.enrol(&[]);
    workspace.write("a", "1");
    let token = workspace.run(&format!("token create alice --data-dir {data}"));
    workspace.run(&format!("push a --wait 1m --min 1 --token {}", token.trim()));
}

#[test]
fn root_acts_as_the_owner_of_a_data_directory() {
    const SERVICE_UID: u32 = 54_321;
    require_root();
    let (workspace, state) = (Workspace::offline(), tempfile::tempdir().unwrap());
    let [data, restored] = ["data", "restored"].map(|name| state.path().join(name));
    fs::set_permissions(state.path(), fs::Permissions::from_mode(0o755)).unwrap();
    for dir in [&data, &restored] {
        fs::create_dir(dir).unwrap();
        chown(dir, Some(SERVICE_UID), Some(SERVICE_UID)).unwrap();
    }
    // The workspace is private to root, like its home directory.
    fs::set_permissions(workspace.path(""), fs::Permissions::from_mode(0o700)).unwrap();
    let run = |args: &str, dir: &Path| workspace.run(&format!("{args} --data-dir {}", dir.display()));
    let serve = |dir: &Path| {
        // The service user may be unable to reach the binary by its path.
        let script = format!(
            "exec setpriv --reuid={SERVICE_UID} --regid={SERVICE_UID} --clear-groups /proc/self/fd/3 \"$@\" 3<{GRAPEVINE}"
        );
        let mut command = Command::new("sh");
        command.current_dir(state.path()).args(["-c", &script, "sh"]);
        let server =
            Process::start_via(command, &["serve", "--port=0", "--peer-port=0", "--data-dir", dir.to_str().unwrap()]);
        server.wait_for_log(READY);
        server
    };
    run("cluster init", &data);
    run("user add alice --role admin", &data);
    let server = serve(&data);
    run("token create alice", &data);
    run("cluster backup ca.backup", &data);
    run("backup b", &data);
    assert!(server.terminate().success());
    run("fsck", &data);
    run("restore b", &restored);
    drop(serve(&restored));
    let foreign = |dir: &Path, uid: u32| {
        Command::new("find").arg(dir).args(["-mindepth", "1", "!", "-uid", &uid.to_string()]).output().unwrap().stdout
    };
    assert_eq!([foreign(state.path(), SERVICE_UID), foreign(&workspace.path(""), 0)], [b""; 2]);
    assert_eq!(fs::metadata(workspace.path("ca.backup")).unwrap().gid(), 0);

    workspace.write("root-only", "secret");
    symlink(workspace.path("root-only"), data.join("tls.key")).unwrap();
    let refused = workspace.expect(1, &format!("backup b --data-dir {}", data.display()));
    assert!(refused.stderr.contains("tls.key: unreadable: Permission denied"), "{}", refused.stderr);
}
