//! Concurrent requests share one memory budget.

use std::os::unix::fs::symlink;

use futures_util::future::{join_all, select_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use grapevine_control::wire::publication::PushReport;
use grapevine_control::wire::releases::DiffOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::{Process, short_timers};
use reqwest::Method;
use shared::ids::ContentHash;
use shared::wire::delta_upload::{DeltaRecord, MAX_COMPRESSED_BYTES, MAX_MANIFEST_BYTES, MEDIA_TYPE};
use shared::wire::names::EntryOut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::content::random_bytes;

fn assert_peak_is_bounded(fleet: &Fleet) {
    let peak_mib = fleet.server.process().peak_memory_kib() >> 10;
    assert!(peak_mib < 192, "the server used {peak_mib} MiB");
}

/// Sends a delta upload that lacks its last byte. Returns the response, which only a refused upload gets.
async fn stall(fleet: &Fleet, body: &[u8]) -> String {
    let mut socket = TcpStream::connect(("127.0.0.1", fleet.port)).await.unwrap();
    let headers = format!("Host: localhost\r\nX-User-Id: ci\r\nContent-Type: {MEDIA_TYPE}");
    let head = format!("PUT /names/open HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n", body.len() + 1);
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(body).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_uploads_wait_for_each_other() {
    let fleet = Fleet::open(0, &[]);
    let data = vec![1; MAX_COMPRESSED_BYTES];
    let mut body = Vec::new();
    DeltaRecord::Compressed(zstd::bulk::compress(&data, 1).unwrap()).encode(&mut body);
    body = body.repeat(3);
    DeltaRecord::End(ContentHash(blake3::hash(&data.repeat(3)).into())).encode(&mut body);
    let put = |number| fleet.request(Method::PUT, &format!("/names/{number}")).header("content-type", MEDIA_TYPE);
    for response in join_all((0..100).map(|number| put(number).body(body.clone()).send())).await {
        assert_eq!(response.unwrap().status(), 201);
    }
    assert_peak_is_bounded(&fleet);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn open_manifest_records_get_503_and_push_outlasts_a_full_budget() {
        let fleet = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], vec![short_timers()]);
        let mut body = Vec::new();
        DeltaRecord::Manifest(vec![1; MAX_MANIFEST_BYTES]).encode(&mut body);
        body.pop();
        let uploads: FuturesUnordered<_> = (0..40).map(|_| stall(&fleet, &body)).collect();
        // The budget has room for three.
        for response in uploads.take(37).collect::<Vec<_>>().await {
            let parts = ["HTTP/1.1 503", "retry-after: 1", "application/problem+json", "the server is busy"];
            assert!(parts.iter().all(|part| response.contains(part)), "{response}");
        }
        assert_peak_is_bounded(&fleet);

        let (_, _, open) = select_all((0..25).map(|_| Box::pin(stall(&fleet, &[])))).await;
        let workspace = Workspace::new(&fleet);
        workspace.write("small", "never waits");
        workspace.run("push small --retry-for 0");
        workspace.write("large", random_bytes(1, 8 << 20));
        let push = Process::start_via(workspace.command("push large --retry-for 1m"), &[]);
        push.wait_for_log("the server is busy");
        drop(open);
        assert!(push.wait().success());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn long_link_targets_shorten_diffs_and_pages() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("site/file", "");
        for number in 0..999 {
            symlink("\u{1}".repeat(4000), workspace.path(&format!("site/{number:03}"))).unwrap();
        }
        let id = workspace.json::<PushReport>("push site").published.file.id;
        let path = format!("/files/{id}/diff");
        for diff in join_all((0..16).map(|_| fleet.get::<DiffOut>(&path))).await {
            assert_eq!((diff.added, diff.changes.len()), (1000, 131));
        }
        let page = fleet.get_response(&format!("/files/{id}/entries?limit=500")).await;
        assert!(page.headers()["link"].to_str().unwrap().contains("&limit=500&offset=131>"));
        assert_eq!(page.json::<Vec<EntryOut>>().await.unwrap().len(), 131);
        assert_peak_is_bounded(&fleet);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn release_files_take_only_a_part_of_the_budget() {
        let dist = tempfile::tempdir().unwrap();
        let name = format!("grapevine-{}-linux-x86_64.tar.gz", env!("CARGO_PKG_VERSION"));
        std::fs::File::create(dist.path().join(&name)).unwrap().set_len(64 << 20).unwrap();
        let flags = ["--downloads", dist.path().to_str().unwrap(), "--max-connections-per-address", "200"];
        let fleet = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &flags, vec![short_timers()]);
        let responses = join_all((0..100).map(|_| fleet.get_response("/install/grapevine-linux-x86_64.tar.gz"))).await;
        let (open, refused): (Vec<_>, Vec<_>) = responses.iter().partition(|response| response.status() == 200);
        assert_eq!((open.len(), refused[0].status().as_u16()), (85, 503));
        assert!(open[0].headers()["content-disposition"].to_str().unwrap().contains(&name));
        let content = random_bytes(1, 1 << 20);
        assert!(fleet.download(&fleet.upload("large", &content).await.id).await == content);
    }
}
