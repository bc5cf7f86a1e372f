//! The part of the conformance suite that covers what every commit must respect: policies, readers, notes and keys.

use futures_util::future::join_all;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::record::Asker;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_storage::store::Store;
use grapevine_storage::store::commit::{CommitError, Content, Effect, Outcome, Request, Staging, Target};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::precondition::Precondition;
use grapevine_storage::store::readers::{Readers, ReadersError};
use shared::ids::Version;

use crate::backend::{Backend, DirectoryBackend};
use crate::names::name;
use crate::{create, hash, if_version, new_content, pending, read, user};

pub(crate) fn by_name(text: &str) -> Request {
    Request::new(user("alice"), Target::Name { name: text.parse().unwrap(), may_create: true })
}

pub(crate) fn by_id(file: &FileRecord) -> Request {
    Request::new(file.owner.clone(), Target::File(file.id.clone()))
}

pub(crate) fn keyed(key: &str, request: Request) -> Request {
    Request { key: Some(key.to_owned()), ..request }
}

pub(crate) async fn upload(store: &Store, request: Request, name: &str, bytes: &[u8]) -> Result<Outcome, CommitError> {
    store.commit(request, new_content(store, name, bytes).await.into()).await
}

pub(crate) async fn set_policy(store: &Store, file: &FileRecord) {
    store.set_policy(file.id.clone(), user("alice"), Some(Policy::default()), Asker::default()).await.unwrap();
}

pub(crate) async fn state(store: &Store, file: &FileRecord) -> State {
    store.staged_rollout(file.id.clone()).await.unwrap().unwrap().state
}

fn rollout(outcome: Outcome) -> Rollout {
    let Effect::Staged(rollout) = outcome.effect else { panic!("not a candidate: {outcome:?}") };
    *rollout
}

pub(crate) async fn every_target_gets_its_note_and_readers(backend: &impl Backend) {
    let store = backend.open().await;
    let note = Note { publisher: Some("root".to_owned()), message: Some("why".to_owned()), ..Note::default() };
    let with_note = |request| Request { note: note.clone(), ..request };
    let readers = Readers::Set("role=db".parse().unwrap());
    let first = upload(&store, with_note(Request { readers, ..by_name("a") }), "a", b"one").await.unwrap().file;
    let versions = [
        upload(&store, with_note(by_name("a")), "a", b"two").await,
        upload(&store, with_note(by_id(&first)), "a", b"three").await,
        store.commit(with_note(by_id(&first)), Content::Version(Version(2))).await,
        upload(&store, with_note(Request::new(user("alice"), Target::NewFile)), "a", b"duplicate").await,
    ];
    for file in versions.map(|outcome| outcome.unwrap().file).into_iter().chain([first.clone()]) {
        let stored = store.notes(file.id.clone(), file.version..=file.version).await.unwrap();
        assert_eq!(stored[&file.version.0].note, note, "{file:?}");
        assert_eq!(store.readers(file.id).await.unwrap(), "role=db".parse().ok());
    }
    let renamed = upload(&store, by_id(&first), "b", b"four").await;
    assert!(matches!(renamed, Err(CommitError::Readers(ReadersError::Renamed))), "{renamed:?}");
    assert!(matches!(store.delete(first.id, user("alice"), Precondition::ANY).await, Err(StoreError::Name(_))));
}

pub(crate) async fn retry_needs_its_candidate_and_a_policy(backend: &impl Backend) {
    let store = backend.open().await;
    let base = upload(&store, by_name("a"), "a", b"good").await.unwrap().file;
    set_policy(&store, &base).await;
    let retry = async || upload(&store, Request { supersedes: Some(hash(b"bad")), ..by_id(&base) }, "a", b"bad").await;
    let is_refused = |outcome| matches!(outcome, Err(CommitError::Store(StoreError::VersionMismatch { .. })));
    assert!(is_refused(retry().await), "there is no candidate");
    upload(&store, by_name("a"), "a", b"other").await.unwrap();
    assert!(is_refused(retry().await), "the candidate is another one");
    upload(&store, by_name("a"), "a", b"bad").await.unwrap();
    store.coordinate(base.id.clone(), |stored, _now| stored.rollout.as_mut().unwrap().abort("why")).await.unwrap();
    store.set_policy(base.id.clone(), user("alice"), None, Asker::default()).await.unwrap();
    assert!(is_refused(retry().await), "there is no policy");
    set_policy(&store, &base).await;
    assert_eq!(rollout(retry().await.unwrap()).state, State::Running);
}

pub(crate) async fn every_target_obeys_the_policy(backend: &impl Backend) {
    let store = backend.open().await;
    create(&store, "alice", "a", b"one").await;
    let base = upload(&store, by_name("a"), "a", b"two").await.unwrap().file;
    set_policy(&store, &base).await;
    let candidates = [
        (upload(&store, by_name("a"), "a", b"three").await, "three"),
        (store.commit(by_id(&base), Content::Version(Version(1))).await, "one"),
        (upload(&store, by_id(&base), "renamed", b"four").await, "four"),
    ];
    for (outcome, content) in candidates {
        assert_eq!(rollout(outcome.unwrap()).candidate.update.content, Some(hash(content.as_bytes())));
    }
    assert_eq!(store.named(name("a")).await.unwrap(), base);
    assert_eq!(pending(&store).await.len(), 2);
    assert!(!backend.has_blob(hash(b"three")));

    // A retry of the request that added the base must not end a rollout that began later.
    let retry = Request { precondition: if_version(1), ..by_id(&base) };
    assert_eq!(upload(&store, retry, "a", b"two").await.unwrap().effect, Effect::Unchanged);
    assert_eq!(state(&store, &base).await, State::Running);

    store
        .coordinate(base.id.clone(), |stored, _now| stored.rollout.as_mut().unwrap().state = State::Passed)
        .await
        .unwrap();
    let promoted = store.named(name("a")).await.unwrap();
    assert_eq!((promoted.version, read(&store, &promoted).await.unwrap()), (Version(3), b"four".to_vec()));
    upload(&store, by_name("a"), "a", b"five").await.unwrap();
    let urgent = upload(&store, Request { staging: Staging::Bypass, ..by_name("a") }, "a", b"six").await.unwrap();
    assert_eq!((urgent.effect, state(&store, &base).await), (Effect::Updated, State::Superseded));
}

pub(crate) async fn name_with_a_policy_keeps_its_file(backend: &impl Backend) {
    let store = backend.open().await;
    let older = create(&store, "alice", "draft", b"draft").await;
    let named = create(&store, "alice", "cafe\u{301}", b"good").await;
    let newer = create(&store, "alice", "other", b"other").await;
    set_policy(&store, &named).await;
    // A newer file only becomes a duplicate.
    upload(&store, by_id(&newer), "caf\u{e9}", b"bad").await.unwrap();
    for staging in [Staging::Obey, Staging::Bypass] {
        for (file, new_name, content) in [(&older, "caf\u{e9}", "bad"), (&named, "away", "good")] {
            let refused = upload(&store, Request { staging, ..by_id(file) }, new_name, content.as_bytes()).await;
            assert!(matches!(refused, Err(CommitError::Takeover(_))), "{refused:?}");
        }
    }
    let refused = store.delete(named.id.clone(), user("alice"), Precondition::ANY).await;
    assert!(matches!(refused, Err(StoreError::Name(_))), "{refused:?}");
    assert_eq!(store.named(name("caf\u{e9}")).await.unwrap(), named);

    store.delete(newer.id, user("alice"), Precondition::ANY).await.unwrap();
    assert_eq!(upload(&store, by_id(&named), "away", b"good").await.unwrap().file.name, "away");
}

pub(crate) async fn key_replays_every_outcome(backend: &impl Backend) {
    let store = backend.open().await;
    let push = async |key: &str, content: &str| upload(&store, keyed(key, by_name("a")), "a", content.as_bytes()).await;
    let pushes = [("created", "one"), ("updated", "two"), ("unchanged", "two")];
    let mut outcomes = Vec::new();
    for (key, content) in pushes {
        outcomes.push(push(key, content).await.unwrap());
    }
    let file = outcomes[0].file.clone();
    let roll_back = async || store.commit(keyed("back", by_id(&file)), Content::Version(Version(1))).await.unwrap();
    let back = roll_back().await;
    // These prune every version above.
    for content in ["three", "four", "five"] {
        push(content, content).await.unwrap();
    }
    for ((key, content), outcome) in pushes.into_iter().zip(outcomes) {
        let replayed = Outcome { is_replayed: true, ..outcome };
        assert_eq!(push(key, content).await.unwrap(), replayed);
        assert_eq!(store.outcome(user("alice"), key.to_owned()).await.unwrap(), replayed);
    }
    assert_eq!(roll_back().await, Outcome { is_replayed: true, ..back });
    assert!(!backend.has_blob(hash(b"one")));
    for reused in [push("created", "two").await, upload(&store, keyed("created", by_id(&file)), "a", b"one").await] {
        assert!(matches!(reused, Err(CommitError::Store(StoreError::KeyReused))), "{reused:?}");
    }
    assert!(matches!(store.outcome(user("bob"), "created".to_owned()).await, Err(StoreError::NotFound)));

    set_policy(&store, &file).await;
    push("promoted", "six").await.unwrap();
    store
        .coordinate(file.id.clone(), |stored, _now| stored.rollout.as_mut().unwrap().state = State::Passed)
        .await
        .unwrap();
    push("aborted", "seven").await.unwrap();
    store.coordinate(file.id.clone(), |stored, _now| stored.rollout.as_mut().unwrap().abort("no")).await.unwrap();
    let aborted = State::Aborted("no".to_owned());
    assert_eq!(rollout(push("aborted", "seven").await.unwrap()).state, aborted);
    push("replaced", "eight").await.unwrap();
    let open = rollout(push("open", "nine").await.unwrap());
    for (key, content, state) in [
        ("promoted", "six", State::Promoted(Version(7))),
        ("aborted", "seven", aborted),
        ("replaced", "eight", State::Superseded),
        ("open", "nine", State::Running),
    ] {
        assert_eq!(rollout(push(key, content).await.unwrap()).state, state, "{key}");
    }
    assert_eq!(store.staged_rollout(file.id).await.unwrap(), Some(open));
    assert_eq!(pending(&store).await.len(), 7);
}

pub(crate) async fn check_agrees_with_the_commit(backend: &impl Backend) {
    let store = backend.open().await;
    let base = create(&store, "alice", "a", b"base").await;
    set_policy(&store, &base).await;
    let impossible = || Request { staging: Staging::Impossible, ..by_name("a") };
    let expecting = |version| Request { precondition: if_version(version), ..by_name("a") };
    let absent = Request::new(user("alice"), Target::Name { name: "b".parse().unwrap(), may_create: false });
    let confidential = Request { readers: Readers::Set("role=db".parse().unwrap()), ..by_name("a") };
    for (request, content, is_accepted) in [
        (impossible(), "new", false),
        (impossible(), "base", true),
        (expecting(7), "new", false),
        (absent, "new", false),
        (confidential, "new", false),
        (expecting(1), "candidate", true),
        (expecting(1), "new", false),
        (expecting(1), "candidate", true),
        (impossible(), "candidate", true),
    ] {
        let before = store.staged_rollout(base.id.clone()).await.unwrap();
        let checked = store.check_commit(request.clone(), Some(hash(content.as_bytes()))).await;
        assert_eq!(store.staged_rollout(base.id.clone()).await.unwrap(), before);
        assert_eq!(checked.is_ok(), is_accepted, "{request:?} {content}: {checked:?}");
        let committed = upload(&store, request, "a", content.as_bytes()).await.map(drop);
        assert_eq!(format!("{checked:?}"), format!("{committed:?}"));
    }
    assert!(matches!(store.check_commit(impossible(), None).await, Err(CommitError::NoMachine)));
    assert!(!backend.has_blob(hash(b"new")));
}

#[tokio::test]
async fn small_upload_is_present_for_the_next_change_of_its_commit() {
    let backend = DirectoryBackend::new();
    let store = backend.open().await;

    // The later changes are queued while the first one runs, so nearly every round has all of them in one commit.
    for round in 0..10 {
        let file = create(&store, "alice", "a", b"first").await;
        let second = new_content(&store, "a", format!("second {round}").as_bytes()).await;
        let third = new_content(&store, "a", b"third").await;
        let changes = [second.into(), third.into(), Content::Version(Version(2))];
        let outcomes = join_all(changes.map(|content| store.commit(by_id(&file), content))).await;

        let latest = outcomes.into_iter().map(Result::unwrap).next_back().unwrap().file;
        assert_eq!(read(&store, &latest).await.unwrap(), format!("second {round}").as_bytes());
    }
}
