//! Delta uploads: `push` sends only what the name's latest version or interrupted upload lacks.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;

use futures_util::future::join_all;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::proxy::{Interruption, Proxy};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::delta_upload::{DeltaRecord, MEDIA_TYPE};

use crate::content::random_bytes;

const SIZE: usize = 32 << 20;

/// Pushes `content`, checks the stored version and returns the uploaded bytes in percent of the content.
fn push(fleet: &Fleet, workspace: &Workspace, content: &[u8], user: &str) -> u64 {
    let counting = Proxy::start(fleet.port);
    workspace.write("app", content);
    workspace.run(&format!("push app --user {user} --url http://127.0.0.1:{}", counting.port));
    workspace.run(&format!("pull app copy --user {user}"));
    assert!(std::fs::read(workspace.path("copy")).unwrap() == content, "the stored content differs");
    (100 * counting.request_bytes()).div_ceil(content.len() as u64)
}

async fn chunks(fleet: &Fleet) -> Vec<u8> {
    fleet.request(Method::GET, "/chunks/app").send().await.unwrap().bytes().await.unwrap().to_vec()
}

#[test]
fn damaged_version_is_replaced_by_a_full_upload() {
    let fleet = Fleet::open(0, &[]);
    let (workspace, mut content) = (Workspace::new(&fleet), random_bytes(1, 4 << 20));
    push(&fleet, &workspace, &content, "alice");
    let blob = fleet.server.dir().join("contents").join(blake3::hash(&content).to_string());
    OpenOptions::new().write(true).open(blob).unwrap().write_all_at(b"damage", 2 << 20).unwrap();
    content.push(0);
    assert!(push(&fleet, &workspace, &content, "alice") > 100);
}

#[tokio::test]
async fn invalid_delta_publishes_nothing() {
    let fleet = Fleet::open(0, &["--max-upload-bytes", "1MiB"]);
    let hash = *blake3::hash(b"secret").as_bytes();
    // Another name's chunk is as unknown as any other.
    fleet.upload("other", b"secret").await;
    let text = &DeltaRecord::Literal(b"secret");
    let end = &DeltaRecord::End(ContentHash(hash));
    for (records, trailer, status) in [
        (vec![&DeltaRecord::Known(ChunkHash(hash)), end], &[][..], 409),
        (vec![&DeltaRecord::Size(2 << 20), text, end], &[], 413),
        (vec![text, &DeltaRecord::Size(6), end], &[], 400),
        (vec![text, text, end], &[], 400),
        (vec![text, end, text], &[], 400),
        (vec![text], &[9], 400),
        (vec![text], &[], 400),
        (vec![text, end], &[], 201),
    ] {
        let mut body = Vec::new();
        for record in &records {
            record.encode(&mut body);
        }
        body.extend(trailer);
        let request = fleet.request(Method::PUT, "/names/app").header("content-type", MEDIA_TYPE).body(body);
        assert_eq!(request.send().await.unwrap().status(), status, "{records:?}");
    }
    assert_eq!(chunks(&fleet).await, hash);
}

mod slow {
    use super::*;

    #[test]
    fn edit_uploads_little_and_another_user_gains_nothing() {
        let fleet = Fleet::cluster(0, &[]);
        let (workspace, mut content) = (Workspace::new(&fleet), random_bytes(1, SIZE));
        assert_eq!(push(&fleet, &workspace, &content, "alice"), 101);
        content.splice(SIZE / 3..SIZE / 3 + 1000, random_bytes(2, SIZE / 100));
        assert_eq!(push(&fleet, &workspace, &content, "alice"), 2);
        assert_eq!(push(&fleet, &workspace, &content, "alice"), 1);
        assert_eq!(push(&fleet, &workspace, &content, "bob"), 101);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn later_push_resumes_an_interrupted_one() {
        let fleet = Fleet::cluster(0, &[]);
        let (workspace, content) = (Workspace::new(&fleet), random_bytes(1, SIZE));
        workspace.write("app", &content);
        let cutting = Proxy::start(fleet.port).interrupt("PUT", Interruption::Request(SIZE / 4 * 3));
        let failed = workspace.run_interrupted("push app --retry-for 0", cutting, || ());
        assert_eq!(failed.status, Some(1), "{failed:?}");
        eventually("the server offers the received chunks", async || !chunks(&fleet).await.is_empty()).await;
        workspace.refuses("history app", "you have no file named");
        assert_eq!(push(&fleet, &workspace, &content, "alice"), 26);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn tiny_records_cost_little_memory_and_few_system_calls() {
        const RECORDS: usize = 250_000;
        let fleet = Fleet::open(0, &[]);
        let server = fleet.server.process();
        let content = vec![b'x'; RECORDS];
        let put = async |name: String, record: DeltaRecord<'_>| {
            let mut body = Vec::new();
            record.encode(&mut body);
            body = body.repeat(RECORDS);
            DeltaRecord::End(ContentHash(*blake3::hash(&content).as_bytes())).encode(&mut body);
            let request = fleet.request(Method::PUT, &format!("/names/{name}")).header("content-type", MEDIA_TYPE);
            request.body(body).send().await.unwrap().error_for_status().unwrap();
        };
        fleet.request(Method::PUT, "/names/app").body("x").send().await.unwrap().error_for_status().unwrap();
        let memory_before = server.peak_memory_kib();
        let calls_before = server.io_calls();

        join_all((0..4).map(|number| put(format!("literals-{number}"), DeltaRecord::Literal(b"x")))).await;
        put("app".to_owned(), DeltaRecord::Known(ChunkHash(*blake3::hash(b"x").as_bytes()))).await;

        let growth_kib = server.peak_memory_kib() - memory_before;
        assert!(growth_kib < 24 << 10, "the peak grew by {growth_kib} KiB");
        let calls = server.io_calls() - calls_before;
        assert!(calls < RECORDS as u64 / 10, "{calls} reads and writes");
        for name in ["literals-3", "app"] {
            assert!(fleet.get_response(&format!("/names/{name}")).await.bytes().await.unwrap() == content, "{name}");
        }
    }
}
