//! The store conformance suite, which every storage backend must pass.
#![cfg(test)]

mod backend;
mod commits;
mod locks;
mod names;
mod operations;
mod sets;
mod shared_backend;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use grapevine_blob::error::BlobError;
use grapevine_storage::blobs::reader::BlobReader;
use grapevine_storage::blobs::staged::StagedBlob;
use grapevine_storage::store::commit::{CommitError, Outcome, Request, Target};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::precondition::{Precondition, Versions};
use grapevine_storage::store::{NewContent, OutboxRow, Store};
use shared::ids::{ContentHash, FileId, UserId, Version};
use shared::rng::Rng;
use shared::wire::queue::ChangeKind;
use shared::wire::rest::FileOrder;

use crate::backend::{Backend, DirectoryBackend, KEPT_VERSIONS, report_ack, run_and_kill_writer, writer_backend};
use crate::commits::{by_id, keyed, upload};
use crate::shared_backend::SharedBackend;

const BYTES_MAX: u64 = 1 << 20;
const CONCURRENCY: usize = 4;
/// Timeout for closing the store.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn directory_store_meets_the_contract() {
    check_contract::<DirectoryBackend>().await;
}

async fn check_contract<P: Backend>() {
    if let Some(backend) = writer_backend::<P>() {
        return write_for_ever(&backend.open().await).await;
    }
    created_file_round_trips(&P::new()).await;
    replace_keeps_history(&P::new()).await;
    search_sorts_and_paginates(&P::new()).await;
    names::concurrent_publications_share_one_file(&P::new()).await;
    names::names_are_listed_rolled_back_and_deleted(&P::new()).await;
    names::pages_of_names_match_both_forms_of_a_prefix(&P::new()).await;
    names::status_queries_see_every_owner(&P::new()).await;
    names::outcome_is_not_replaced_by_one_with_fewer_machines(&P::new()).await;
    names::lost_files_are_recovered_from_peers(&P::new(), &P::new()).await;
    commits::every_target_gets_its_note_and_readers(&P::new()).await;
    commits::every_target_obeys_the_policy(&P::new()).await;
    commits::retry_needs_its_candidate_and_a_policy(&P::new()).await;
    sets::set_is_published_whole_or_not_at_all(&P::new()).await;
    sets::members_share_one_rollout(&P::new()).await;
    sets::push_of_an_unchanged_member_leaves_the_rollout_its_operation(&P::new()).await;
    sets::change_of_state_is_stored_with_one_message(&P::new()).await;
    operations::commit_to_a_deployed_name_is_one_operation_with_one_outcome(&P::new()).await;
    operations::withdrawn_content_is_refused_also_after_it_is_pruned(&P::new()).await;
    operations::deployed_name_keeps_its_kind_its_content_and_its_file(&P::new()).await;
    operations::each_subject_keeps_its_newest_thousand(&P::new()).await;
    locks::lock_refuses_other_content_on_every_target(&P::new()).await;
    locks::open_rollout_outlasts_a_lock(&P::new()).await;
    commits::name_with_a_policy_keeps_its_file(&P::new()).await;
    commits::key_replays_every_outcome(&P::new()).await;
    commits::check_agrees_with_the_commit(&P::new()).await;
    failed_precondition_changes_nothing(&P::new()).await;
    one_concurrent_replace_wins(&P::new()).await;
    delete_publishes_a_tombstone(&P::new()).await;
    referenced_blob_is_kept(&P::new()).await;
    only_retained_versions_keep_blobs(&P::new()).await;
    share_is_read_only(&P::new()).await;
    outbox_keeps_events_until_confirmed(&P::new()).await;
    republish_queues_latest_versions(&P::new()).await;
    idempotency_key_deduplicates_uploads(&P::new()).await;
    aborted_upload_is_cleaned_up(&P::new()).await;
    bad_blob_fails_until_reuploaded(&P::new()).await;
    orphaned_blob_is_harmless(&P::new()).await;
    state_survives_reopening(&P::new()).await;
    acknowledged_writes_survive_sigkill(&P::new()).await;
}

async fn created_file_round_trips(backend: &impl Backend) {
    let store = backend.open().await;
    let bytes: Vec<u8> = (0..700_000_u32).flat_map(u32::to_le_bytes).take(700_000).collect();
    let file = create(&store, "alice", "a", &bytes).await;
    assert_eq!((file.version, file.size_bytes, file.owner.as_str()), (Version::FIRST, 700_000, "alice"));
    assert_eq!((file.content, file.name.as_str()), (Some(hash(&bytes)), "a"));
    assert_eq!(store.file(file.id.clone(), user("alice"), None).await.unwrap(), file);
    assert_eq!(store.list(user("alice"), None, 10).await.unwrap(), std::slice::from_ref(&file));
    assert_eq!(read(&store, &file).await.unwrap(), bytes);
    let part = store.open_content(&file, 300_000..300_004).await.unwrap();
    assert_eq!(collect(&store, &file, part).await.unwrap(), bytes[300_000..300_004]);
    let empty = create(&store, "alice", "empty", b"").await;
    assert_eq!(read(&store, &empty).await.unwrap(), b"");
    let others = store.file(file.id, user("bob"), None).await;
    assert!(matches!(others, Err(StoreError::NotFound)), "{others:?}");
    assert_eq!(store.list(user("bob"), None, 10).await.unwrap().len(), 0);
}

async fn replace_keeps_history(backend: &impl Backend) {
    let store = backend.open().await;
    let first = create(&store, "alice", "a", b"one").await;
    let second = replace(&store, &first, Precondition::ANY, b"two").await.unwrap();
    let third = replace(&store, &first, Precondition::ANY, b"three").await.unwrap();
    assert_eq!((second.version, third.version, &third.id), (Version(2), Version(3), &first.id));
    let get = |version| store.file(first.id.clone(), user("alice"), version);
    assert_eq!(get(None).await.unwrap(), third);
    assert_eq!(get(Some(Version(2))).await.unwrap(), second);
    assert!(matches!(get(Some(Version(4))).await, Err(StoreError::NotFound)));
    let history = |before, limit| store.history(first.id.clone(), user("alice"), before, limit);
    assert_eq!(history(None, 2).await.unwrap(), (Version(3), vec![third, second.clone()]));
    assert_eq!(history(Some(Version(2)), 9).await.unwrap(), (Version(3), vec![first.clone()]));
    assert_eq!(read(&store, &first).await.unwrap(), b"one");
    assert_eq!(read(&store, &second).await.unwrap(), b"two");
    // The list is paginated, newest first.
    let newer = create(&store, "alice", "b", b"b").await;
    let page = store.list(user("alice"), None, 1).await.unwrap();
    assert_eq!(page, std::slice::from_ref(&newer));
    assert_eq!(store.list(user("alice"), Some(newer.id), 9).await.unwrap()[0].id, first.id);
}

async fn search_sorts_and_paginates(backend: &impl Backend) {
    let store = backend.open().await;
    for (name, size) in [("Notes.txt", 3), ("song.ogg", 9), ("old notes", 9), ("100%", 1)] {
        create(&store, "alice", name, &vec![0; size]).await;
    }
    let shared = create(&store, "bob", "bob's notes", b"12345").await;
    create(&store, "bob", "his own notes", b"").await;
    store.share(shared.id, user("bob"), user("alice")).await.unwrap();
    let all = async |name: &str, order| {
        let mut found: Vec<FileRecord> = Vec::new();
        loop {
            let after = found.last().map(|file| file.id.clone());
            match store.find(user("alice"), (name.to_owned(), order), after, 2).await.unwrap() {
                page if page.is_empty() => return found.into_iter().map(|file| file.name).collect::<Vec<_>>(),
                page => found.extend(page),
            }
        }
    };
    assert_eq!(all("notes", FileOrder::Newest).await, ["bob's notes", "old notes", "Notes.txt"]);
    assert_eq!(all("NOTES", FileOrder::Name).await, ["bob's notes", "Notes.txt", "old notes"]);
    assert_eq!(all("", FileOrder::Largest).await, ["old notes", "song.ogg", "bob's notes", "Notes.txt", "100%"]);
    assert_eq!(all("%", FileOrder::Name).await, ["100%"]);
    for absent in ["nothing", "notes\0", "' OR ''='", "?1"] {
        assert_eq!(all(absent, FileOrder::Newest).await, Vec::<String>::new(), "{absent:?}");
    }
    // A deleted file still works as a pagination cursor.
    let song = store.find(user("alice"), ("song".to_owned(), FileOrder::Newest), None, 1).await.unwrap().remove(0);
    store.delete(song.id.clone(), user("alice"), Precondition::ANY).await.unwrap();
    let rest = store.find(user("alice"), (String::new(), FileOrder::Largest), Some(song.id), 9).await.unwrap();
    assert_eq!(rest.iter().map(|file| file.size_bytes).collect::<Vec<_>>(), [5, 3, 1]);

    let oldest = create(&store, "alice", "Zeta.x", b"one").await;
    for name in ["f.x", "élan.x", "E\u{301}cole.x", "ez.x"] {
        create(&store, "alice", name, b"one").await;
    }
    assert_eq!(all(".x", FileOrder::Name).await, ["E\u{301}cole.x", "élan.x", "ez.x", "f.x", "Zeta.x"]);
    let replaced = replace(&store, &oldest, if_version(1), b"two").await.unwrap();
    assert_eq!(all("", FileOrder::Updated).await[..3], [replaced.name.as_str(), "ez.x", "E\u{301}cole.x"]);
}

async fn failed_precondition_changes_nothing(backend: &impl Backend) {
    let store = backend.open().await;
    let first = create(&store, "alice", "a", b"one").await;
    let second = replace(&store, &first, if_version(1), b"two").await.unwrap();
    let events = store.outbox_counts().await.unwrap();
    let not_second = Precondition { these: Versions::Any, others: Versions::OneOf(vec![Version(2)]) };
    for condition in [if_version(1), if_version(3), not_second] {
        let refused = replace(&store, &first, condition.clone(), b"three").await;
        assert!(matches!(refused, Err(StoreError::VersionMismatch { current: Version(2) })), "{refused:?}");
        let refused = store.delete(first.id.clone(), user("alice"), condition).await;
        assert!(matches!(refused, Err(StoreError::VersionMismatch { current: Version(2) })), "{refused:?}");
    }
    let others = commit(&store, Request { user: user("bob"), ..by_id(&first) }, "b", b"three").await;
    assert!(matches!(others, Err(StoreError::NotFound)), "{others:?}");
    assert_eq!(store.file(first.id.clone(), user("alice"), None).await.unwrap(), second);
    assert_eq!(store.outbox_counts().await.unwrap(), events);
    assert!(!backend.has_blob(hash(b"three")) && backend.incomplete_uploads() == 0);
}

async fn one_concurrent_replace_wins(backend: &impl Backend) {
    let store = backend.open().await;
    let first = create(&store, "alice", "a", b"one").await;
    let change = async |n: usize| replace(&store, &first, if_version(1), format!("change {n}").as_bytes()).await;
    let changes = join_all((0..8).map(change)).await;
    let (made, refused): (Vec<_>, Vec<_>) = changes.into_iter().partition(Result::is_ok);
    assert!(refused.iter().all(|other| matches!(other, Err(StoreError::VersionMismatch { current: Version(2) }))));
    let [Ok(made)] = &made[..] else { panic!("{made:?}") };
    assert_eq!(store.file(first.id, user("alice"), None).await.unwrap(), *made);
    assert!(backend.has_blob(made.content.unwrap()));
    let kept = (0..8).filter(|n| backend.has_blob(hash(format!("change {n}").as_bytes()))).count();
    assert_eq!((kept, store.outbox_counts().await.unwrap()), (1, (2, 0)));
}

async fn delete_publishes_a_tombstone(backend: &impl Backend) {
    let store = backend.open().await;
    let first = create(&store, "alice", "a", b"one").await;
    replace(&store, &first, Precondition::ANY, b"two").await.unwrap();
    store.share(first.id.clone(), user("alice"), user("bob")).await.unwrap();
    let tombstone = store.delete(first.id.clone(), user("alice"), if_version(2)).await.unwrap();
    assert_eq!((tombstone.version, tombstone.content, tombstone.size_bytes), (Version(3), None, 0));
    for who in ["alice", "bob"] {
        for version in [None, Some(Version(1)), Some(Version(3))] {
            let gone = store.file(first.id.clone(), user(who), version).await;
            assert!(matches!(gone, Err(StoreError::NotFound)), "{gone:?}");
        }
        assert_eq!(store.list(user(who), None, 10).await.unwrap().len(), 0);
    }
    assert!(matches!(replace(&store, &first, Precondition::ANY, b"x").await, Err(StoreError::NotFound)));
    assert!(matches!(read(&store, &first).await, Err(StoreError::NotFound)));
    let last = pending(&store).await.pop().unwrap().event;
    assert_eq!((last.event, last.version, last.content_hash), (ChangeKind::Deleted, Version(3), None));
    assert!(!backend.has_blob(hash(b"one")) && !backend.has_blob(hash(b"two")) && !backend.has_blob(hash(b"x")));
}

async fn referenced_blob_is_kept(backend: &impl Backend) {
    let store = backend.open().await;
    let (mut one, other) = (create(&store, "alice", "a", b"same").await, create(&store, "bob", "b", b"same").await);
    store.delete(other.id, user("bob"), Precondition::ANY).await.unwrap();
    assert_eq!(read(&store, &one).await.unwrap(), b"same");
    // Race an upload against the deletion of the blob's last reference.
    for _ in 0..20 {
        let delete = store.delete(one.id.clone(), user("alice"), Precondition::ANY);
        let (again, deleted) = tokio::join!(create(&store, "alice", "a", b"same"), delete);
        deleted.unwrap();
        assert_eq!(read(&store, &again).await.unwrap(), b"same");
        one = again;
    }
    store.delete(one.id, user("alice"), Precondition::ANY).await.unwrap();
    assert!(!backend.has_blob(hash(b"same")));
}

async fn only_retained_versions_keep_blobs(backend: &impl Backend) {
    for seed in 0..8 {
        println!("seed {seed}");
        let mut rng = Rng::from_seed(seed);
        let store = backend.open().await;
        let workers = (0..CONCURRENCY).map(|_| change_at_random(&store, seed, Rng::from_seed(rng.any())));
        let kept: BTreeSet<Vec<u8>> = join_all(workers).await.into_iter().flatten().collect();
        let check = || {
            for bytes in content_pool(seed) {
                assert_eq!(
                    backend.has_blob(hash(&bytes)),
                    kept.contains(&bytes),
                    "{}",
                    String::from_utf8_lossy(&bytes)
                );
            }
        };
        check();
        store.close(TIMEOUT).await;
        backend.open().await.close(TIMEOUT).await;
        check();
    }
}

/// A small pool of file contents, so that deletions often race with uploads of the same blob.
fn content_pool(seed: u64) -> [Vec<u8>; 5] {
    std::array::from_fn(|n| format!("seed {seed}, content {n}").into_bytes())
}

/// Creates, replaces and deletes files at random. Returns the contents of the retained versions.
async fn change_at_random(store: &Store, seed: u64, mut rng: Rng) -> Vec<Vec<u8>> {
    let mut files: Vec<(FileRecord, Vec<Vec<u8>>)> = Vec::new();
    for _ in 0..60 {
        let bytes = rng.pick(content_pool(seed)).unwrap();
        let which = rng.pick(0..files.len());
        match which.filter(|_| !rng.chance(1, 3)) {
            None => files.push((create(store, "alice", "a", &bytes).await, vec![bytes])),
            Some(which) if rng.chance(1, 3) => {
                let (file, _) = files.swap_remove(which);
                store.delete(file.id, user("alice"), Precondition::ANY).await.unwrap();
            }
            Some(which) => {
                let (file, versions) = &mut files[which];
                replace(store, file, Precondition::ANY, &bytes).await.unwrap();
                versions.push(bytes);
                versions.drain(..versions.len().saturating_sub(KEPT_VERSIONS));
            }
        }
    }
    files.into_iter().flat_map(|(_, versions)| versions).collect()
}

async fn share_is_read_only(backend: &impl Backend) {
    let store = backend.open().await;
    let file = create(&store, "alice", "a", b"one").await;
    let share = async |by: &str, with: &str| store.share(file.id.clone(), user(by), user(with)).await;
    let first = share("alice", "bob").await.unwrap();
    assert_eq!((first.target.as_str(), pending(&store).await.len()), ("bob", 2));
    assert_eq!(share("alice", "bob").await.unwrap(), first);
    assert_eq!(pending(&store).await.len(), 2, "a repeated share must not emit an event");
    assert_eq!(store.shares(file.id.clone(), user("alice")).await.unwrap(), [first]);
    assert!(matches!(share("alice", "alice").await, Err(StoreError::SharedWithOwner)));
    assert!(matches!(share("bob", "carol").await, Err(StoreError::NotOwner)));
    assert!(matches!(share("carol", "carol").await, Err(StoreError::NotFound)));
    assert_eq!(store.file(file.id.clone(), user("bob"), None).await.unwrap(), file);
    assert_eq!(store.list(user("bob"), None, 10).await.unwrap(), std::slice::from_ref(&file));
    let replaced = commit(&store, Request { user: user("bob"), ..by_id(&file) }, "b", b"two").await;
    assert!(matches!(replaced, Err(StoreError::NotOwner)), "{replaced:?}");
    let deleted = store.delete(file.id.clone(), user("bob"), Precondition::ANY).await;
    assert!(matches!(deleted, Err(StoreError::NotOwner)), "{deleted:?}");
    let events = pending(&store).await;
    assert_eq!(
        events.iter().map(|row| row.event.event).collect::<Vec<_>>(),
        [ChangeKind::Uploaded, ChangeKind::Shared]
    );
    assert_eq!(events[1].event.target, Some(user("bob")));
    let unshare = || store.unshare(file.id.clone(), user("alice"), user("bob"));
    unshare().await.unwrap();
    assert!(matches!(unshare().await, Err(StoreError::NotFound)));
    assert!(matches!(store.file(file.id.clone(), user("bob"), None).await, Err(StoreError::NotFound)));
}

async fn outbox_keeps_events_until_confirmed(backend: &impl Backend) {
    let store = backend.open().await;
    let mut changes = store.outbox_changes();
    let first = create(&store, "alice", "a", b"one").await;
    assert!(changes.has_changed().unwrap());
    changes.mark_unchanged();
    let other = create(&store, "bob", "b", b"other").await;
    replace(&store, &first, Precondition::ANY, b"two").await.unwrap();
    store.delete(first.id.clone(), user("alice"), Precondition::ANY).await.unwrap();
    let events = pending(&store).await;
    let published: Vec<_> =
        events.iter().map(|row| (&row.event.file_id, row.event.version.0, row.event.event)).collect();
    let expected = [
        (&first.id, 1, ChangeKind::Uploaded),
        (&other.id, 1, ChangeKind::Uploaded),
        (&first.id, 2, ChangeKind::Updated),
        (&first.id, 3, ChangeKind::Deleted),
    ];
    assert_eq!(published, expected);
    assert!(events.is_sorted_by(|one, next| one.seq < next.seq && one.event.ts < next.event.ts));
    assert!(events.iter().all(|row| row.event.origin == Some(store.node())));
    assert_eq!(events[0].event.content_hash, first.content);
    assert_eq!(store.outbox_pending(events[1].seq, 1).await.unwrap(), events[2..3]);
    store.outbox_sent(vec![events[0].message_id, events[2].message_id]).await.unwrap();
    store.outbox_dead(events[1].message_id, "nobody understands it".to_owned()).await.unwrap();
    assert_eq!(pending(&store).await, events[3..]);
    assert_eq!(store.outbox_counts().await.unwrap(), (1, 1));
    // Confirming a row twice is harmless.
    store.outbox_sent(vec![events[0].message_id]).await.unwrap();
    assert_eq!(store.outbox_counts().await.unwrap(), (1, 1));
    // A requeued row gets a new sequence number, because the relay has passed its old one.
    assert_eq!(store.outbox_requeue().await.unwrap(), 1);
    let again = store.outbox_pending(events[3].seq, 9).await.unwrap();
    assert_eq!((again.len(), again[0].message_id, &again[0].event), (1, events[1].message_id, &events[1].event));
    assert_eq!((store.outbox_counts().await.unwrap(), store.outbox_requeue().await.unwrap()), ((2, 0), 0));
    assert_eq!(store.use_queue("one".to_owned()).await.unwrap(), Vec::<String>::new());
    assert_eq!(store.use_queue("two".to_owned()).await.unwrap(), ["one"]);
    store.forget_queue("one".to_owned()).await.unwrap();
    assert_eq!(store.use_queue("two".to_owned()).await.unwrap(), Vec::<String>::new());
}

async fn republish_queues_latest_versions(backend: &impl Backend) {
    let store = backend.open().await;
    let (file, gone) = (create(&store, "alice", "a", b"one").await, create(&store, "alice", "b", b"two").await);
    replace(&store, &file, Precondition::ANY, b"three").await.unwrap();
    store.delete(gone.id, user("alice"), Precondition::ANY).await.unwrap();
    let before = pending(&store).await;
    store.outbox_sent(before.iter().map(|row| row.message_id).collect()).await.unwrap();
    assert_eq!(store.republish(u64::MAX >> 1).await.unwrap(), 0);
    assert_eq!(store.republish(0).await.unwrap(), 2);
    let again = pending(&store).await;
    let events = |rows: &[OutboxRow]| rows.iter().map(|row| row.event.clone()).collect::<Vec<_>>();
    assert_eq!(events(&again), events(&before[2..]));
    assert!(again.iter().all(|row| before.iter().all(|former| former.message_id != row.message_id)));
}

async fn idempotency_key_deduplicates_uploads(backend: &impl Backend) {
    let store = backend.open().await;
    let upload = async |who: &str, key: &str, name: &str, bytes: &[u8]| {
        commit(&store, keyed(key, new_file(who)), name, bytes).await
    };
    let first = upload("alice", "k", "a", b"one").await.unwrap();
    let again = upload("alice", "k", "a", b"one").await.unwrap();
    assert_eq!((first.is_replayed, again.is_replayed, &again.file), (false, true, &first.file));
    for (name, bytes) in [("a", &b"two"[..]), ("b", b"one")] {
        let other = upload("alice", "k", name, bytes).await;
        assert!(matches!(other, Err(StoreError::KeyReused)), "{other:?}");
    }
    assert!(!backend.has_blob(hash(b"two")));
    let others = upload("bob", "k", "a", b"one").await.unwrap();
    assert!(!others.is_replayed && others.file.id != first.file.id);
    let at_once = join_all((0..8).map(async |_| upload("alice", "at once", "a", b"three").await.unwrap())).await;
    assert_eq!(at_once.iter().filter(|created| !created.is_replayed).count(), 1);
    assert!(at_once.iter().all(|created| created.file.id == at_once[0].file.id));
    assert_eq!(store.outbox_counts().await.unwrap(), (3, 0));
    // A retry must not report success for a file that has since been deleted.
    store.delete(first.file.id.clone(), user("alice"), Precondition::ANY).await.unwrap();
    let late = upload("alice", "k", "a", b"one").await;
    assert!(matches!(late, Err(StoreError::KeySpent)), "{late:?}");
}

async fn aborted_upload_is_cleaned_up(backend: &impl Backend) {
    let store = backend.open().await;
    store.admit(4).await.unwrap();
    let mut broken_off = store.receive(BYTES_MAX).await.unwrap();
    broken_off.write(Bytes::from(vec![7; 500_000])).await.unwrap();
    assert_eq!(backend.incomplete_uploads(), 1);
    drop(broken_off);
    drop(received(&store, b"nobody's").await);
    let mut large = store.receive(3).await.unwrap();
    let refused = large.write(Bytes::from_static(b"four")).await;
    assert!(matches!(refused, Err(BlobError::TooLarge { bytes_max: 3 })), "{refused:?}");
    drop(large);
    eventually("temporary files are removed", async || backend.incomplete_uploads() == 0).await;
    assert!(!backend.has_blob(hash(b"nobody's")));
    assert_eq!(store.list(user("alice"), None, 10).await.unwrap().len(), 0);
    assert_eq!(store.outbox_counts().await.unwrap(), (0, 0));
}

async fn bad_blob_fails_until_reuploaded<P: Backend>(backend: &P) {
    let store = backend.open().await;
    for (n, harm) in [P::remove_blob, P::truncate_blob, P::corrupt_blob].into_iter().enumerate() {
        let bytes = vec![u8::try_from(n).unwrap(); 300_000];
        let file = create(&store, "alice", "a", &bytes).await;
        harm(backend, hash(&bytes));
        // The second read fails early because the blob is already marked bad.
        for _ in 0..2 {
            let given = read(&store, &file).await;
            assert!(matches!(given, Err(StoreError::Contents(BlobError::Bad(_)))), "{given:?}");
        }
        let part = store.open_content(&file, 0..2).await;
        assert!(matches!(part, Err(StoreError::Contents(BlobError::Bad(_)))), "{part:?}");
        create(&store, "bob", "b", &bytes).await;
        assert_eq!(read(&store, &file).await.unwrap(), bytes);
    }
}

async fn orphaned_blob_is_harmless(backend: &impl Backend) {
    backend.open().await.close(TIMEOUT).await;
    backend.put(b"left alone");
    let store = backend.open().await;
    assert_eq!(store.list(user("alice"), None, 10).await.unwrap().len(), 0);
    let file = create(&store, "alice", "a", b"left alone").await;
    assert_eq!(read(&store, &file).await.unwrap(), b"left alone");
    store.close(TIMEOUT).await;
    let store = backend.open().await;
    assert_eq!(read(&store, &file).await.unwrap(), b"left alone");
    store.delete(file.id, user("alice"), Precondition::ANY).await.unwrap();
    assert!(!backend.has_blob(hash(b"left alone")));
}

async fn state_survives_reopening(backend: &impl Backend) {
    let store = backend.open().await;
    let first = create(&store, "alice", "a", b"one").await;
    let second = replace(&store, &first, Precondition::ANY, b"two").await.unwrap();
    let with_key = commit(&store, keyed("k", new_file("alice")), "b", b"b").await.unwrap();
    let share = store.share(first.id.clone(), user("alice"), user("bob")).await.unwrap();
    let (node, events) = (store.node(), pending(&store).await);
    store.close(TIMEOUT).await;
    assert!(store.list(user("alice"), None, 1).await.is_err(), "a closed store must reject requests");
    let store = backend.open().await;
    assert_eq!((store.node(), pending(&store).await), (node, events.clone()));
    assert_eq!(store.file(first.id.clone(), user("bob"), None).await.unwrap(), second);
    assert_eq!(store.shares(first.id.clone(), user("alice")).await.unwrap(), [share]);
    let history = store.history(first.id.clone(), user("alice"), None, 10).await.unwrap();
    assert_eq!(history, (Version(2), vec![second.clone(), first.clone()]));
    for (file, bytes) in [(&first, "one"), (&second, "two"), (&with_key.file, "b")] {
        assert_eq!(read(&store, file).await.unwrap(), bytes.as_bytes());
    }
    let again = commit(&store, keyed("k", new_file("alice")), "b", b"b").await.unwrap();
    assert_eq!((again.is_replayed, again.file), (true, with_key.file));
    // Timestamps keep increasing after reopening.
    create(&store, "alice", "c", b"c").await;
    assert!(pending(&store).await.last().unwrap().event.ts > events.last().unwrap().event.ts);
}

/// Creates, replaces and deletes files concurrently, and reports each acknowledged change to the parent process.
async fn write_for_ever(store: &Store) {
    let work = async |first: usize| {
        for n in (first..).step_by(CONCURRENCY) {
            let file = create(store, "alice", &n.to_string(), &bytes_of(n, 1)).await;
            report_ack(&format!("{} 1", file.id));
            replace(store, &file, Precondition::ANY, &bytes_of(n, 2)).await.unwrap();
            report_ack(&format!("{} 2", file.id));
            if n.is_multiple_of(3) {
                store.delete(file.id.clone(), user("alice"), Precondition::ANY).await.unwrap();
                report_ack(&format!("{} 3", file.id));
            }
        }
    };
    join_all((0..CONCURRENCY).map(work)).await;
}

/// Alternates between single-block and multi-block content. Every fifth file duplicates the next one.
fn bytes_of(n: usize, version: usize) -> Vec<u8> {
    let n = if n.is_multiple_of(5) { n + 1 } else { n };
    format!("{n} {version} ").repeat(if n.is_multiple_of(2) { 1 } else { 50_000 }).into_bytes()
}

async fn acknowledged_writes_survive_sigkill(backend: &impl Backend) {
    let mut acknowledged: BTreeMap<FileId, u64> = BTreeMap::new();
    for count in [1, 20, 50] {
        for done in run_and_kill_writer(backend, count) {
            let (id, version) = done.split_once(' ').unwrap();
            acknowledged.insert(id.parse().unwrap(), version.parse().unwrap());
        }
        let store = backend.open().await;
        let events = events_by_file(&store).await;
        for (id, version) in &acknowledged {
            assert!(events.get(id).is_some_and(|(last, _)| last >= version), "{id} {version}: {events:?}");
        }
        let files = store.list(user("alice"), None, 10_000).await.unwrap();
        let published = events.iter().filter(|(_, (_, kind))| *kind != ChangeKind::Deleted).count();
        assert_eq!(files.len(), published, "files and outbox events must match one to one");
        for file in files {
            let (latest, versions) = store.history(file.id.clone(), user("alice"), None, 10).await.unwrap();
            assert_eq!(events[&file.id].0, latest.0);
            for version in versions {
                // Only the first version has the number as its name.
                let n = if version.version == Version::FIRST { version.name.parse().ok() } else { None };
                let given = read(&store, &version).await.unwrap();
                assert!(n.is_none_or(|n| given == bytes_of(n, 1)));
                assert_eq!(hash(&given), version.content.unwrap());
            }
        }
        assert_eq!((backend.incomplete_uploads(), backend.quarantined_blobs()), (0, 0));
        store.close(TIMEOUT).await;
    }
}

/// Returns each file's latest version and change kind in the outbox. Asserts that no version is skipped.
async fn events_by_file(store: &Store) -> BTreeMap<FileId, (u64, ChangeKind)> {
    let mut last = BTreeMap::new();
    for OutboxRow { event, .. } in store.outbox_pending(0, 100_000).await.unwrap() {
        let former = last.insert(event.file_id.clone(), (event.version.0, event.event));
        assert_eq!(former.map_or(0, |(version, _)| version) + 1, event.version.0, "{}", event.file_id);
    }
    last
}

fn user(name: &str) -> UserId {
    name.parse().unwrap()
}

fn hash(bytes: &[u8]) -> ContentHash {
    ContentHash(*blake3::hash(bytes).as_bytes())
}

/// A precondition that matches only `version`.
fn if_version(version: u64) -> Precondition {
    Precondition { these: Versions::OneOf(vec![Version(version)]), ..Precondition::ANY }
}

async fn received(store: &Store, bytes: &[u8]) -> StagedBlob {
    let mut incoming = store.receive(BYTES_MAX).await.unwrap();
    for piece in bytes.chunks(100_000) {
        incoming.write(Bytes::copy_from_slice(piece)).await.unwrap();
    }
    incoming.finish().await.unwrap()
}

async fn new_content(store: &Store, name: &str, bytes: &[u8]) -> NewContent {
    let received = received(store, bytes).await;
    NewContent { name: name.to_owned(), content_type: "text/plain".to_owned(), received }
}

fn new_file(owner: &str) -> Request {
    Request::new(user(owner), Target::NewFile)
}

/// Commits an upload that no policy or readers can refuse.
async fn commit(store: &Store, request: Request, name: &str, bytes: &[u8]) -> Result<Outcome, StoreError> {
    upload(store, request, name, bytes).await.map_err(|error| match error {
        CommitError::Store(error) => error,
        refusal => panic!("{refusal}"),
    })
}

async fn create(store: &Store, owner: &str, name: &str, bytes: &[u8]) -> FileRecord {
    let created = commit(store, new_file(owner), name, bytes).await.unwrap();
    assert!(!created.is_replayed);
    created.file
}

async fn replace(
    store: &Store,
    file: &FileRecord,
    condition: Precondition,
    bytes: &[u8],
) -> Result<FileRecord, StoreError> {
    Ok(commit(store, Request { precondition: condition, ..by_id(file) }, "new", bytes).await?.file)
}

async fn read(store: &Store, file: &FileRecord) -> Result<Vec<u8>, StoreError> {
    let content = store.open_content(file, 0..file.size_bytes).await?;
    collect(store, file, content).await
}

async fn collect(store: &Store, file: &FileRecord, content: BlobReader) -> Result<Vec<u8>, StoreError> {
    let (watching, asked) = (store.clone(), file.clone());
    let mut blocks = Box::pin(content.into_blocks(move |error| watching.report_content(&asked, error)));
    let mut bytes = Vec::new();
    while let Some(block) = blocks.next().await {
        bytes.extend_from_slice(&block?);
    }
    Ok(bytes)
}

async fn pending(store: &Store) -> Vec<OutboxRow> {
    store.outbox_pending(0, 1000).await.unwrap()
}

async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    for _ in 0..3000 {
        if condition().await {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    panic!("timed out waiting until {what}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn shared_store_meets_the_contract() {
        Box::pin(check_contract::<SharedBackend>()).await;
    }
}
