//! The part of the conformance suite that covers the locks on artifacts.

use grapevine_control::wire::record::Asker;
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_storage::store::Store;
use grapevine_storage::store::commit::{Allowances, CommitError, Content, Effect, Outcome, Request, Target};
use grapevine_storage::store::precondition::Precondition;
use grapevine_storage::store::status::FileScope;
use shared::ids::Version;

use crate::backend::Backend;
use crate::commits::{by_id, by_name, set_policy, upload};
use crate::names::name;
use crate::user;

async fn lock(store: &Store, text: &str, by: &str) -> Option<String> {
    let asker = Asker { user: Some(by.to_owned()), ..Asker::default() };
    store.set_lock(name(text), true, asker).await.unwrap().lock.unwrap().user
}

#[track_caller]
fn assert_locked<T: std::fmt::Debug>(result: Result<T, CommitError>) {
    let error = result.unwrap_err();
    assert!(matches!(error, CommitError::Locked(_)), "{error:?}");
}

pub(crate) async fn lock_refuses_other_content_on_every_target(backend: &impl Backend) {
    let store = backend.open().await;
    upload(&store, by_name("é"), "é", b"one").await.unwrap();
    let file = upload(&store, by_name("é"), "é", b"two").await.unwrap().file;
    let other = upload(&store, by_name("b"), "b", b"other").await.unwrap().file;
    lock(&store, "é", "bob").await;
    assert_eq!(lock(&store, "é", "eve").await.unwrap(), "bob");

    assert_locked(upload(&store, by_name("é"), "é", b"three").await);
    assert_locked(store.check_commit(by_name("é"), None).await);
    assert_locked(upload(&store, by_id(&file), "e\u{301}", b"three").await);
    assert_locked(upload(&store, by_id(&file), "free", b"two").await);
    assert_locked(upload(&store, by_id(&other), "e\u{301}", b"other").await);
    assert_eq!(upload(&store, by_name("é"), "é", b"two").await.unwrap().effect, Effect::Unchanged);

    let note = Note { origin: Some(Origin::Rollback { version: 1 }), ..Note::default() };
    store.commit(Request { note, ..by_id(&file) }, Content::Version(Version(1))).await.unwrap();
    let allows = Allowances { locked: true, ..Allowances::default() };
    upload(&store, Request { allows, ..by_name("é") }, "é", b"hotfix").await.unwrap();

    store.delete(file.id, user("alice"), Precondition::ANY).await.unwrap();
    assert_locked(upload(&store, by_name("é"), "é", b"again").await);
    let new_file = Request { is_name_deployed: true, ..Request::new(user("alice"), Target::NewFile) };
    assert_locked(upload(&store, new_file, "é", b"again").await);

    assert!(store.set_lock(name("é"), false, Asker::default()).await.unwrap().operation.is_some());
    upload(&store, by_name("é"), "é", b"again").await.unwrap();
}

pub(crate) async fn open_rollout_outlasts_a_lock(backend: &impl Backend) {
    let store = backend.open().await;
    set_policy(&store, &upload(&store, by_name("a"), "a", b"one").await.unwrap().file).await;
    let deployed = Request { is_deployed: true, ..by_name("a") };
    let Outcome { file, effect, operation, .. } = upload(&store, deployed, "a", b"two").await.unwrap();
    lock(&store, "a", "bob").await;

    let latest_change = store.release(FileScope::All, file.id).await.unwrap().operation.unwrap().operation;
    assert!(latest_change.id == operation && latest_change.is_open(), "{latest_change:?}");

    assert_locked(upload(&store, by_name("a"), "a", b"three").await);
    assert_eq!(upload(&store, by_name("a"), "a", b"two").await.unwrap().effect, effect);
}
