//! Commands exit quietly on a broken pipe, as in `grapevine ... | head`.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use grapevine_base::log_lines::Line;
use grapevine_testbed::wait::TIMEOUT;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::app::App;

fn grapevine(args: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    command.args(args.split(' ')).env_clear().stdin(Stdio::null()).stderr(Stdio::piped());
    command
}

/// Returns a pipe whose read end is already closed.
fn closed_pipe() -> Stdio {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    writer.into()
}

/// Waits for the child and returns its exit code and standard error.
fn wait_for_exit(child: Child, args: &str) -> (Option<i32>, String) {
    let pid = Pid::from_child(&child);
    let (ended, end) = mpsc::channel();
    std::thread::spawn(move || ended.send(child.wait_with_output().unwrap()));
    let output = end.recv_timeout(TIMEOUT).unwrap_or_else(|_| {
        kill_process(pid, Signal::KILL).unwrap();
        panic!("`grapevine {args}` did not exit on a broken pipe");
    });
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_exit_quietly_on_closed_stdout() {
    let app = App::start().await;
    let commands = [
        "--help".to_owned(),
        "--version".to_owned(),
        "serve --help".to_owned(),
        "concurrency --pace 1 --race-ms 1".to_owned(),
        "concurrency --pace 1 --race-ms 1 --json".to_owned(),
        "simulate --peers 4 --runs 1000000".to_owned(),
        "simulate --peers 4 --runs 1000000 --json".to_owned(),
        format!("watch {}", app.url("")),
        format!("watch {} --json", app.url("")),
        "bench gossip --nodes 2 --rest 600".to_owned(),
        "bench gossip --nodes 2 --phases idle --rest 0 --idle 0.1 --json".to_owned(),
    ];
    for args in commands {
        let child = grapevine(&args).stdout(closed_pipe()).spawn().unwrap();
        assert_eq!(wait_for_exit(child, &args), (Some(0), String::new()), "{args}");
    }
}

#[test]
fn command_runs_until_its_reader_closes() {
    let args = "simulate --peers 4 --runs 1000000 --json";
    let mut child = grapevine(args).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for _ in 0..3 {
        assert!(lines.next().unwrap().unwrap().starts_with('{'));
    }
    drop(lines);
    assert_eq!(wait_for_exit(child, args), (Some(0), String::new()));
}

#[test]
fn usage_error_on_closed_stderr_does_not_panic() {
    for args in ["serve --peers 60", "server", "serve --config nowhere.toml"] {
        let child = grapevine(args).stdout(closed_pipe()).stderr(closed_pipe()).spawn().unwrap();
        assert_eq!(wait_for_exit(child, args).0, Some(2), "{args}");
    }
}

#[test]
fn server_shuts_down_gracefully_with_closed_stderr() {
    let dir = tempfile::tempdir().unwrap();
    let args = format!("serve --port 0 --peer-port 0 --peers 2 --data-dir {}", dir.path().display());
    let mut child = grapevine(&args).stdout(Stdio::null()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines();
    let ready = Line::Ready(None).to_string();
    assert!(log.any(|line| line.unwrap().contains(&ready)));
    drop(log);
    // An idle server logs nothing, so the shutdown message is the first write to fail.
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(wait_for_exit(child, &args).0, Some(0));
    // With standard error closed from the start, the server exits without a signal and must not panic.
    let child = grapevine(&args).stdout(Stdio::null()).stderr(closed_pipe()).spawn().unwrap();
    assert_ne!(wait_for_exit(child, &args).0, Some(101));
}
