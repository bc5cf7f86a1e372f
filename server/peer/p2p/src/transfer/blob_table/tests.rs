//! Tests of the blob table.

use grapevine_control::wire::prefetch::Upload;
use grapevine_net::pki::clearance::Clearance;
use shared::content::io::NoSourceReason;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, PeerId, Version};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::transfer::blob_record::{Missing, STALL_REPORT_DELAY, Stall};

const BLOB: ManifestHash = ManifestHash([1; 32]);
const OTHER: ManifestHash = ManifestHash([2; 32]);

fn update(file: &str, manifest: Option<ManifestHash>) -> FileUpdate {
    let bare = FileUpdate::injected(file.parse().unwrap(), Version(1), Stamp(1), PeerId([1; 32]));
    FileUpdate { manifest, content: manifest.map(|name| ContentHash(name.0)), ..bare }
}

fn version(file: &str, blob: Option<ManifestHash>) -> Purpose {
    Purpose::Version(update(file, blob).into())
}

fn candidate(file: &str, blob: Option<ManifestHash>) -> Purpose {
    Purpose::Candidate(update(file, blob).into())
}

fn prefetch(readers: Option<&str>) -> Purpose {
    let upload =
        Upload { number: 1, update: update("new", Some(BLOB)), readers: readers.map(|it| it.parse().unwrap()) };
    Purpose::Prefetch(
        Prefetch { server: PeerId([1; 32]), upload, _follower: CancellationToken::new().drop_guard() }.into(),
    )
}

/// Returns a table in which the files `a` and `b` are for the teams of the same names. Other files are public.
fn confidential() -> BlobTable {
    let mut table = BlobTable::default();
    for file in ["a", "b"] {
        table.restrict(&file.parse().unwrap(), &format!("team={file}").parse().unwrap());
    }
    table
}

/// Returns which of the teams `a`, `b` and `c` a connection would serve.
fn readers(table: &BlobTable, name: ManifestHash) -> String {
    let may_read = |team: &char| {
        let mut clearance = Clearance::default();
        clearance.labels = format!("team={team}").parse().unwrap();
        table.access.permits(&clearance, name)
    };
    "abc".chars().filter(may_read).collect()
}

#[test]
fn blob_is_needed_while_a_file_refers_to_it() {
    let mut table = BlobTable::default();
    let mut apply = |file, blob| {
        let Change { added, released, .. } = table.apply(&version(file, blob));
        (added, released, table.purposes(OTHER).len())
    };
    assert_eq!(apply("a", Some(BLOB)), (Some(BLOB), None, 0));
    assert_eq!(apply("b", Some(BLOB)), (None, None, 0), "already needed");
    assert_eq!(apply("a", Some(OTHER)), (Some(OTHER), None, 1), "b still has the first blob");
    assert_eq!(apply("b", Some(OTHER)), (None, Some(BLOB), 2));
    assert_eq!(apply("b", Some(OTHER)), (None, None, 2), "a new name");
    assert_eq!(apply("a", None), (None, None, 1));
    assert_eq!(apply("b", None), (None, Some(OTHER), 0));
    assert!(table.records.is_empty() && table.versions.is_empty());
}

#[test]
fn purposes_end_in_any_order_and_take_their_readers_along() {
    let purposes: [(fn(&str, _) -> _, _); 4] = [(version, "a"), (candidate, "a"), (candidate, "b"), (candidate, "x")];
    let orders = (0..256_usize).map(|number| [0, 2, 4, 6].map(|shift| (number >> shift) % 4));
    for order in orders.filter(|order| BTreeSet::from(*order).len() == 4) {
        let mut table = confidential();
        let added = order.map(|index| table.apply(&purposes[index].0(purposes[index].1, Some(BLOB))).added);
        assert_eq!(added, [Some(BLOB), None, None, None]);
        let mut left = BTreeSet::from(order);
        let mut expected = String::new();
        for index in order {
            let files: BTreeSet<_> = left.iter().map(|index| purposes[*index].1).collect();
            expected = files.into_iter().filter(|file| *file != "x").collect();
            assert_eq!(readers(&table, BLOB), expected, "{left:?} of {order:?}");
            left.remove(&index);
            let change = table.apply(&purposes[index].0(purposes[index].1, None));
            assert_eq!(change.released, left.is_empty().then_some(BLOB));
        }
        assert_eq!(readers(&table, BLOB), expected, "a superseded blob may still be served");
        table.forget(BLOB);
        assert!(table.records.is_empty());
    }
}

#[test]
fn prefetch_never_changes_the_readers_of_known_content() {
    let mut table = confidential();
    table.apply(&version("a", Some(BLOB)));
    for later in [Some(BLOB), Some(OTHER)] {
        table.apply(&version("a", later));
        for claimed in [None, Some("team=c")] {
            assert_eq!(table.apply(&prefetch(claimed)).added, None);
            assert!(!table.end_prefetch(BLOB));
            assert_eq!(readers(&table, BLOB), "a");
        }
    }
}

#[test]
fn prefetch_hands_its_blob_over_to_a_candidate_and_then_a_version() {
    for (claimed, expected) in [(None, "abc"), (Some("team=b"), "b")] {
        let mut table = confidential();
        assert_eq!(table.apply(&prefetch(claimed)).added, Some(BLOB));
        assert_eq!(readers(&table, BLOB), expected);
        assert_eq!(table.updates(BLOB).count(), 0, "no event may report it");
        assert_eq!(table.apply(&candidate("a", Some(BLOB))).added, Some(BLOB));
        assert!(table.prefetch(BLOB).is_none() && !table.has_any(List::Prefetched));
        table.apply(&version("a", Some(BLOB)));
        assert_eq!(table.apply(&candidate("a", None)).released, None);
        table.forget(BLOB);
        assert_eq!(readers(&table, BLOB), "a");
    }
}

#[test]
fn candidate_is_public_only_while_its_file_is_known_to_be() {
    let mut table = confidential();
    table.apply(&candidate("x", Some(BLOB)));
    assert_eq!(readers(&table, BLOB), "");
    table.apply(&version("x", Some(OTHER)));
    assert_eq!(readers(&table, BLOB), "abc");
    let file = "x".parse().unwrap();
    table.restrict(&file, &"team=c".parse().unwrap());
    assert_eq!(readers(&table, BLOB), "c");
    table.apply(&version("x", None));
    table.unrestrict(&file);
    assert_eq!([BLOB, OTHER].map(|name| readers(&table, name)), ["", "c"]);
}

#[test]
fn content_is_public_only_while_a_public_file_has_it_too() {
    let mut table = confidential();
    table.apply(&version("a", Some(BLOB)));
    table.apply(&version("x", Some(BLOB)));
    assert_eq!(readers(&table, BLOB), "abc");
    table.apply(&version("x", Some(OTHER)));
    assert_eq!(readers(&table, BLOB), "a");
}

#[test]
fn restriction_covers_the_previous_version_of_a_download() {
    let mut table = BlobTable::default();
    table.apply(&version("a", Some(BLOB)));
    table.update(BLOB, |activity| activity.previous = Some(vec![OTHER]));
    table.restrict(&"a".parse().unwrap(), &"team=a".parse().unwrap());
    assert_eq!([BLOB, OTHER].map(|name| readers(&table, name)), ["a", "a"]);
}

#[test]
fn stall_is_reported_once_for_the_network_and_once_for_the_disk() {
    let mut table = BlobTable::default();
    let now = Instant::now();
    let causes = [
        (Stall::NoSource(NoSourceReason::Nobody), List::NoSource, true),
        (Stall::NoSource(NoSourceReason::Incomplete), List::NoSource, false),
        (Stall::NoSpace, List::NoSpace, true),
    ];
    for (stall, list, is_reported) in causes {
        table.update(BLOB, |activity| activity.set_stall(Some(stall), now));
        assert_eq!(table.lists, [(list, BLOB)].into());
        assert_eq!(table.pop_due(now), None);
        assert_eq!(table.pop_due(now + STALL_REPORT_DELAY), is_reported.then_some((BLOB, Timer::ReportStall)));
    }
    table.update(BLOB, |activity| activity.set_stall(Some(causes[0].0), now));
    table.update(BLOB, |activity| activity.set_stall(None, now));
    assert!(table.records.is_empty() && table.lists.is_empty() && table.deadlines.is_empty());
}

#[test]
fn list_continues_after_a_cursor_and_ends_before_the_next_list() {
    let mut table = BlobTable::default();
    for name in [OTHER, BLOB] {
        table.update(name, |activity| activity.missing = Some(Missing::Awaited));
    }
    table.update(BLOB, |activity| activity.is_busy = true);
    assert!(table.list(List::Missing).eq([BLOB, OTHER]));
    assert!(table.list_after(List::Missing, Some(BLOB)).eq([OTHER]));
    assert!(!table.has_any(List::Downloading));
}
