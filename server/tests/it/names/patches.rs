//! `push` uploads the differences within changed chunks, without a copy of the old version.

use std::fs;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::proxy::{Interruption, Proxy};
use grapevine_testbed::wait::wait_for;
use reqwest::Method;
use shared::content::block_patch::{self, Checksums};
use shared::content::sharing::{Match, Matches};
use shared::ids::ContentHash;
use shared::wire::delta_upload::{DeltaRecord, MEDIA_TYPE};

use crate::content::{MIB, random_bytes};
use crate::monitoring::Ops;
use crate::swarm::patches::stamped;

/// Pushes `content` from a fresh checkout, and checks the stored version. Returns the proxy that counted the traffic.
fn push(fleet: &Fleet, content: &[u8]) -> Proxy {
    let workspace = Workspace::new(fleet);
    let counting = Proxy::start(fleet.port);
    workspace.write("app", content);
    workspace.run(&format!("push app --url http://127.0.0.1:{}", counting.port));
    workspace.run("pull app copy");
    assert!(fs::read(workspace.path("copy")).unwrap() == content, "the stored content differs");
    counting
}

#[test]
fn push_survives_lost_checksums_and_a_replaced_base() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let unchanged = random_bytes(2, 8 * MIB);
    let content = |stamp| [&stamped(stamp, 2 * MIB)[..], &unchanged].concat();
    push(&fleet, &content(0));

    for (stamp, request, at) in [(1, "GET /checksums", Interruption::Request(0)), (2, "PUT", Interruption::Pause(0))] {
        workspace.write("app", content(stamp));
        let proxy = Proxy::start(fleet.port);
        let outcome = workspace.run_interrupted("push app", proxy.interrupt(request, at), || {
            if request == "PUT" {
                push(&fleet, &[&b"shifted"[..], &content(9)].concat());
            }
        });

        assert_eq!(outcome.status, Some(0), "{request}: {outcome:?}");
        let sent = proxy.request_bytes();
        assert!(
            (2 * MIB as u64..3 * MIB as u64).contains(&sent),
            "{request}: only changed chunks are sent, not {sent}"
        );
        workspace.run("pull app copy");
        assert!(fs::read(workspace.path("copy")).unwrap() == content(stamp), "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checksums_need_a_name_that_the_user_can_download() {
    let fleet = Fleet::open(0, &[]);
    fleet.upload("app", &random_bytes(1, 2000)).await;
    let body = fleet.get_response("/checksums/app?chunks=0,7").await.bytes().await.unwrap();
    let runs = Checksums::decode(&body).unwrap();
    assert_eq!(runs.iter().map(|run| (run.offset, run.sums.len())).collect::<Vec<_>>(), [(0, 3)]);

    let workspace = Workspace::new(&fleet);
    workspace.write("private", random_bytes(2, 2000));
    workspace.run("push private --user bob");
    let status = async |path: String| fleet.request(Method::GET, &path).send().await.unwrap().status();
    for name in ["private", "bob/private"] {
        assert_eq!(status(format!("/checksums/{name}?chunks=0")).await, 404, "{name}");
    }

    let too_many = (0..129).map(|number| number.to_string()).collect::<Vec<_>>().join(",");
    for list in ["", "1,0", "0,0", "-1", "x", &too_many] {
        assert_eq!(status(format!("/checksums/app?chunks={list}")).await, 422, "{list}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_verifies_and_bounds_each_patch() {
    let fleet = Fleet::open(0, &[]);
    let old = random_bytes(1, 2 * MIB);
    fleet.upload("app", &old).await;

    for (name, from, len, status) in [
        ("other", 0, 1024, 409),
        ("app", 1, 1024, 409),
        ("app", 1 << 40, 1024, 409),
        ("app", u64::MAX, 1024, 400),
        ("app", 0, 511, 400),
        ("app", 0, MIB + 1, 400),
        ("app", 0, 1024, 200),
    ] {
        let mut copies = Matches::default();
        copies.push(Match { to: 0, from, len: len as u64 });
        let patch = block_patch::encode(&old[..len], &copies);
        let mut body = Vec::new();
        DeltaRecord::Patch(zstd::bulk::compress(&patch, 1).unwrap()).encode(&mut body);
        DeltaRecord::End(ContentHash(blake3::hash(&old[..len]).into())).encode(&mut body);

        let request = fleet.request(Method::PUT, &format!("/names/{name}")).header("content-type", MEDIA_TYPE);
        assert_eq!(request.body(body).send().await.unwrap().status(), status, "{name}: {len} bytes from {from}");
    }
    assert_eq!(fleet.get_response("/names/app").await.bytes().await.unwrap(), old[..1024]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn each_edit_costs_one_block_in_content_that_exceeds_the_window() {
        const SIZE: usize = 64 * MIB;
        let ops = Ops::new();
        let fleet = Fleet::open(0, &ops.flags());
        push(&fleet, &stamped(1, SIZE));

        let traffic = push(&fleet, &[&b"shifted"[..], &stamped(2, SIZE)].concat());
        let edits = SIZE as u64 / 10_000;
        assert!(traffic.request_bytes() < edits * 560, "{}", traffic.request_bytes());
        assert!(traffic.response_bytes() < SIZE as u64 / 55, "no checksum comes twice: {}", traffic.response_bytes());
        let saved = ops.metrics().await[r#"grapevine_patch_saved_bytes_total{transfer="upload"}"#];
        assert!((63e6..64e6).contains(&saved), "{saved}");
    }

    #[test]
    fn patches_resume_behind_a_deletion_that_exceeds_the_window() {
        let fleet = Fleet::open(0, &[]);
        push(&fleet, &[random_bytes(2, 48 * MIB), stamped(1, 16 * MIB)].concat());

        let traffic = push(&fleet, &stamped(2, 16 * MIB));
        assert!(traffic.request_bytes() < 7 * MIB as u64, "{}", traffic.request_bytes());
    }

    #[test]
    fn push_does_without_checksums_that_never_arrive() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        push(&fleet, &stamped(0, 2 * MIB));
        workspace.write("app", stamped(1, 2 * MIB));

        let proxy = Proxy::start(fleet.port);
        let outcome =
            workspace.run_interrupted("push app", proxy.interrupt("GET /checksums", Interruption::Pause(0)), || {
                wait_for("whole chunks are uploaded", || proxy.request_bytes() > 2 * MIB as u64);
            });

        assert_eq!(outcome.status, Some(0), "{outcome:?}");
        workspace.run("pull app copy");
        assert!(fs::read(workspace.path("copy")).unwrap() == stamped(1, 2 * MIB));
    }

    #[test]
    fn moved_files_behind_a_new_one_are_patched() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        for number in 0..300 {
            workspace.write(&format!("app/old/{number}"), random_bytes(number, 40_000));
        }
        workspace.run("push app");

        fs::rename(workspace.path("app/old"), workspace.path("app/new")).unwrap();
        workspace.write("app/large", random_bytes(300, 5 * MIB));
        let counting = Proxy::start(fleet.port);
        workspace.run(&format!("push app --url http://127.0.0.1:{}", counting.port));
        println!("uploaded {} bytes", counting.request_bytes());
        assert!(counting.request_bytes() < 7 * MIB as u64, "{}", counting.request_bytes());
    }

    #[test]
    fn patches_resume_behind_new_content() {
        let fleet = Fleet::open(0, &[]);
        push(&fleet, &[random_bytes(2, 3 * MIB), stamped(1, 16 * MIB)].concat());

        let traffic = push(&fleet, &[random_bytes(3, 3 * MIB), stamped(2, 16 * MIB)].concat());
        assert!(traffic.request_bytes() < 7 * MIB as u64, "{}", traffic.request_bytes());
    }
}
