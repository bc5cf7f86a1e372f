//! Retries of the client commands, through a proxy that cuts connections.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use shared::wire::names::PushReport;
use shared::wire::rest::FileOut;

use crate::support::client::{Outcome, Workspace};
use crate::support::fleet::Fleet;

/// Where to cut the first exchange whose request begins with the given text.
#[derive(Clone, Copy)]
enum Cut {
    /// After this many bytes of the request.
    Request(usize),
    /// After this many bytes of the response.
    Response(usize),
    /// Do not cut, but pause after this many bytes of the request.
    Pause(usize),
}

/// Forwards each request on its own connection to the server. At the cut, it sends to the returned channel twice, so
/// that the test can act in between.
fn proxy(fleet: &Fleet, request: &'static str, cut: Cut) -> (String, Receiver<()>) {
    let (listener, server) = (TcpListener::bind("127.0.0.1:0").unwrap(), fleet.url.replace("http://", ""));
    let (url, (signal, signals)) = (format!("http://{}", listener.local_addr().unwrap()), sync_channel(0));
    thread::spawn(move || {
        let mut cut = Some(cut);
        for mut client in listener.incoming().flatten() {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n")
                && (&mut client).take(1).read_to_end(&mut head).is_ok_and(|count| count > 0)
            {}
            let cut = cut.take_if(|_| head.starts_with(request.as_bytes()));
            head.truncate(head.len().saturating_sub(2));
            let mut upstream = TcpStream::connect(&server).unwrap();
            upstream.write_all(&[&head, &b"Connection: close\r\n\r\n"[..]].concat()).unwrap();
            forward(&client, &upstream, cut, &signal);
        }
    });
    (url, signals)
}

fn forward(client: &TcpStream, upstream: &TcpStream, cut: Option<Cut>, signal: &SyncSender<()>) {
    let copy =
        |from: &TcpStream, mut to: &TcpStream, bytes: usize| drop(io::copy(&mut from.take(bytes as u64), &mut to));
    let interrupt = || (0..2).for_each(|_| signal.send(()).unwrap());
    if let Some(Cut::Request(bytes) | Cut::Pause(bytes)) = cut {
        copy(client, upstream, bytes);
        interrupt();
    }
    if matches!(cut, Some(Cut::Request(_))) {
        return;
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            copy(client, upstream, usize::MAX);
            drop(upstream.shutdown(Shutdown::Write));
        });
        if let Some(Cut::Response(bytes)) = cut {
            upstream.peek(&mut [0]).unwrap();
            copy(upstream, client, bytes);
            interrupt();
        } else {
            copy(upstream, client, usize::MAX);
        }
        drop(client.shutdown(Shutdown::Both));
    });
}

/// Runs a command through the proxy, and calls `meanwhile` at the cut.
fn run_through(
    workspace: &Workspace,
    (url, signals): (String, Receiver<()>),
    args: &str,
    meanwhile: impl FnOnce(),
) -> Outcome {
    let child = workspace.command(&format!("{args} --url {url}")).spawn().unwrap();
    signals.recv().unwrap();
    meanwhile();
    signals.recv().unwrap();
    child.wait_with_output().unwrap().into()
}

fn versions(workspace: &Workspace) -> usize {
    workspace.json::<Vec<FileOut>>("history app").len()
}

#[test]
fn cut_upload_restarts_and_cut_download_resumes() {
    let fleet = Fleet::open(0, &[]);
    let (workspace, content) = (Workspace::new(&fleet), "0123456789".repeat(300_000));
    workspace.write("app", &content);
    let pushed = run_through(&workspace, proxy(&fleet, "PUT", Cut::Request(100_000)), "push app", || ());
    assert!(pushed.status == Some(0) && pushed.stderr.contains("retrying"), "{pushed:?}");
    assert_eq!(versions(&workspace), 1);
    let pulled = run_through(&workspace, proxy(&fleet, "GET /files", Cut::Response(100_000)), "pull app copy", || ());
    assert!(pulled.status == Some(0) && workspace.read("copy") == content, "{pulled:?}");
}

#[test]
fn retry_after_a_lost_response_does_not_overwrite_a_later_push() {
    // The rollback below prunes the version that it restores.
    let fleet = Fleet::open(0, &["--keep-versions", "2"]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app", "mine");
    workspace.write("later", "theirs");
    let overtake = || drop(workspace.run("push later --name app"));
    let pushed = run_through(&workspace, proxy(&fleet, "PUT", Cut::Response(0)), "push app --json", overtake);
    assert_eq!(serde_json::from_str::<PushReport>(&pushed.stdout).unwrap().published.file.version, 1);
    assert_eq!((workspace.run("pull app -"), versions(&workspace)), ("theirs".to_owned(), 2));

    for (request, args) in [("POST", "rollback app"), ("DELETE", "rm app")] {
        let outcome = run_through(&workspace, proxy(&fleet, request, Cut::Response(0)), args, || ());
        assert!(outcome.status == Some(0) && outcome.stdout.starts_with("app v3: "), "{outcome:?}");
    }
}

#[test]
fn source_that_changes_during_the_upload_is_not_published() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app/a", "small");
    // Larger than the socket buffers, so that the client is still reading at the pause.
    workspace.write("app/b", vec![1; 64 << 20]);
    let edit = || workspace.write("app/a", "edited");
    let outcome = run_through(&workspace, proxy(&fleet, "PUT", Cut::Pause(100_000)), "push app", edit);
    assert!(outcome.status == Some(2) && outcome.stderr.contains("changed while it was being read"), "{outcome:?}");
    workspace.refuses("history app", "you have no file named");
}
