//! An HTTP proxy that counts uploaded bytes and cuts one connection.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use crate::support::client::{Outcome, Workspace};
use crate::support::fleet::Fleet;

/// Where to cut the first exchange whose request begins with the given text.
#[derive(Clone, Copy)]
pub(super) enum Cut {
    /// After this many bytes of the request.
    Request(usize),
    /// After this many bytes of the response.
    Response(usize),
    /// Do not cut, but pause after this many bytes of the request.
    Pause(usize),
}

pub(super) struct Proxy {
    pub(super) url: String,
    signals: Receiver<()>,
    /// Bytes of request bodies.
    pub(super) uploaded: Arc<AtomicU64>,
}

/// Forwards each request on its own connection to the server. At the cut, it signals twice, so
/// that the test can act in between.
pub(super) fn proxy(fleet: &Fleet, request: &'static str, cut: Cut) -> Proxy {
    let (listener, server) = (TcpListener::bind("127.0.0.1:0").unwrap(), fleet.url.replace("http://", ""));
    let (url, (signal, signals)) = (format!("http://{}", listener.local_addr().unwrap()), sync_channel(0));
    let uploaded = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&uploaded);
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
            forward(&client, &upstream, cut, &signal, &counter);
        }
    });
    Proxy { url, signals, uploaded }
}

fn forward(client: &TcpStream, upstream: &TcpStream, cut: Option<Cut>, signal: &SyncSender<()>, uploaded: &AtomicU64) {
    let copy = |mut from: &TcpStream, mut to: &TcpStream, mut left: usize| {
        let mut buffer = vec![0; 1 << 16];
        while left > 0
            && let Ok(count @ 1..) = from.read(&mut buffer[..left.min(1 << 16)])
        {
            uploaded.fetch_add(if std::ptr::eq(from, client) { count as u64 } else { 0 }, Ordering::Relaxed);
            left -= count;
            if to.write_all(&buffer[..count]).is_err() {
                return;
            }
        }
    };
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
pub(super) fn run_through(
    workspace: &Workspace,
    Proxy { url, signals, .. }: &Proxy,
    args: &str,
    meanwhile: impl FnOnce(),
) -> Outcome {
    let child = workspace.command(&format!("{args} --url {url}")).spawn().unwrap();
    signals.recv().unwrap();
    meanwhile();
    signals.recv().unwrap();
    child.wait_with_output().unwrap().into()
}
