//! Snapshots every content connection message. A changed snapshot is a protocol change; see docs/internals/protocol.md.

use std::fmt::Write;

use shared::ids::{ContentHash, ManifestHash, PeerId};
use shared::wire::content::frame::encode;
use shared::wire::content::{ACCEPTS_ZSTD, Blob, ContentHello, ContentMessage, Held, IS_STORE, Near, Refusal, Run};
use shared::wire::peer::{MAJOR, MINOR};
use shared::wire::receipts::Receipt;

/// One message of each kind.
pub(crate) fn messages() -> Vec<ContentMessage> {
    let manifest = ManifestHash([3; 32]);
    let (request, chunks) = (7, Run { first: 300, count: 2 });
    let hello = ContentHello { major: MAJOR, minor: MINOR, cluster: "grapevine".to_owned(), peer: PeerId([1; 32]) };
    let receipt = Receipt {
        content: ContentHash([4; 32]),
        size_bytes: 5,
        at_ms: 1_700_000_000_000,
        certificates: [vec![6; 3], vec![7; 2]],
        signature: vec![8; 64],
    };
    vec![
        ContentMessage::Hello(hello),
        ContentMessage::Goodbye { reason: "leaving".to_owned() },
        ContentMessage::Interest { manifest },
        ContentMessage::NoInterest { manifest },
        ContentMessage::Have { manifest, held: Held::All },
        ContentMessage::Have { manifest, held: Held::Runs(vec![Run { first: 0, count: 16 }, chunks]) },
        ContentMessage::Gone { manifest },
        ContentMessage::AskRoot { request, manifest },
        ContentMessage::AskPages { request, manifest, pages: Run { first: 0, count: 4 } },
        ContentMessage::Root { request, bytes: Blob(vec![1, 1, 0]) },
        ContentMessage::Page { request, number: 2, bytes: Blob(vec![1, 0]) },
        ContentMessage::AskChunks { request, manifest, chunks, near: Vec::new() },
        ContentMessage::AskChunks {
            request,
            manifest,
            chunks,
            near: vec![Near { chunk: 301, base: Blob(vec![9; 16]) }],
        },
        ContentMessage::Cancel { request },
        ContentMessage::Refused { request, why: Refusal::Busy },
        ContentMessage::Refused { request, why: Refusal::Other(200) },
        ContentMessage::Damaged { manifest, chunk: 301 },
        ContentMessage::AskReceipt { request, manifest },
        ContentMessage::Receipt { request, receipt },
        ContentMessage::Chunks { len_bytes: 5, request, chunks },
        ContentMessage::Unknown { kind: 100, len_bytes: 0 },
        ContentMessage::Unknown { kind: 200, len_bytes: 3 },
        ContentMessage::Features { bits: ACCEPTS_ZSTD | IS_STORE },
        ContentMessage::AskUnsent { request, manifest, chunks, near: Vec::new() },
        ContentMessage::AlreadySent { request, chunks: vec![chunks] },
        ContentMessage::Compressed { len_bytes: 5, request, chunk: 301 },
    ]
}

#[test]
fn content_messages_match_snapshot() {
    let mut text = String::new();
    for message in messages() {
        let bytes = encode(&message).unwrap();
        let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
        writeln!(text, "{message:?}\n{hex}\n").unwrap();
    }
    insta::assert_snapshot!(text);
}
