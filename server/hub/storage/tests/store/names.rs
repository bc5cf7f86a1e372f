//! The part of the conformance suite that covers names, status queries and recovery.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_status;
use grapevine_storage::store::Store;
use grapevine_storage::store::commit::{Content, Effect, Outcome};
use grapevine_storage::store::deployments::{DeploymentChanges, VersionResults};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::precondition::Precondition;
use grapevine_storage::store::status::FileScope;
use shared::ids::Version;

use crate::backend::Backend;
use crate::commits::{by_id, by_name, upload};
use crate::{create, hash, pending, read, received, user};

pub(crate) fn name(text: &str) -> QualifiedName {
    QualifiedName { owner: user("alice"), name: text.parse().unwrap() }
}

async fn publish(store: &Store, text: &str, bytes: &[u8]) -> Outcome {
    upload(store, by_name(text), text, bytes).await.unwrap()
}

fn names_of(files: Vec<FileRecord>) -> Vec<String> {
    files.into_iter().map(|file| file.name).collect()
}

pub(crate) async fn concurrent_publications_share_one_file(backend: &impl Backend) {
    let store = backend.open().await;
    let published = join_all((0..8_u8).map(async |n| publish(&store, "site", &[n]).await.file)).await;
    assert!(published.iter().all(|file| file.id == published[0].id));
    assert_eq!(published.iter().map(|file| file.version.0).collect::<BTreeSet<_>>(), (1..=8).collect());
}

pub(crate) async fn outcome_is_not_replaced_by_one_with_fewer_machines(backend: &impl Backend) {
    let store = backend.open().await;
    let FileRecord { id, version, .. } = publish(&store, "site", b"one").await.file;
    let outcome = |[live, failed, offline]: [u32; 3]| deploy_status::Outcome { live, unhealthy: 0, failed, offline };
    for (reported, stored) in [
        ([1, 0, 0], [1, 0, 0]),
        ([1, 0, 1], [1, 0, 1]),
        ([1, 0, 0], [1, 0, 1]),
        ([0, 0, 2], [1, 0, 1]),
        ([1, 1, 0], [1, 1, 0]),
        ([2, 0, 0], [2, 0, 0]),
    ] {
        let outcomes =
            [((id.clone(), version), VersionResults { outcome: outcome(reported), ..VersionResults::default() })]
                .into();
        store.record_deployments(DeploymentChanges { outcomes, ..DeploymentChanges::default() }).await.unwrap();
        let results = store.version_results(id.clone(), version..=version).await.unwrap();
        assert_eq!(results[&version].outcome, outcome(stored), "after {reported:?}");
    }
}

pub(crate) async fn names_are_listed_rolled_back_and_deleted(backend: &impl Backend) {
    let store = backend.open().await;
    let first = publish(&store, "web/a", b"one").await.file;
    assert_eq!(publish(&store, "web/a", b"one").await.effect, Effect::Unchanged);
    for other in ["web/a", "web/B", "web/é", "webs", "db"] {
        publish(&store, other, b"two").await;
    }
    create(&store, "bob", "web/bob", b"").await;
    let duplicate = create(&store, "alice", "web/a", b"").await;
    let list = async |after: &str, limit| {
        store.names(user("alice"), "web/".to_owned(), after.to_owned(), limit).await.unwrap()
    };
    assert_eq!(names_of(list("", 9).await), ["web/B", "web/a", "web/é"]);
    assert_eq!(list("web/B", 1).await, [store.named(name("web/a")).await.unwrap()]);

    let back = store.commit(by_id(&first), Content::Version(Version(1))).await.unwrap().file;
    assert_eq!((back.version, read(&store, &back).await.unwrap()), (Version(3), b"one".to_vec()));
    assert_eq!(store.manifest(&back).await.unwrap().map(|manifest| manifest.name()), back.manifest);
    assert!(matches!(store.delete_name(name("web/a"), Precondition::ANY).await, Err(StoreError::Name(_))));
    store.delete(duplicate.id, user("alice"), Precondition::ANY).await.unwrap();
    store.delete_name(name("web/a"), Precondition::ANY).await.unwrap();
    assert_eq!(publish(&store, "web/a", b"one").await.file.version, Version(5));
}

pub(crate) async fn pages_of_names_match_both_forms_of_a_prefix(backend: &impl Backend) {
    let store = backend.open().await;
    let names = ["e\u{301}1", "e\u{301}2", "\u{e9}3", "\u{e9}4"];
    for name in names.into_iter().chain(["e", "f"]) {
        create(&store, "alice", name, b"").await;
    }

    for prefix in ["\u{e9}", "e\u{301}"] {
        let page = async |after: &str| {
            names_of(store.names(user("alice"), prefix.to_owned(), after.to_owned(), 3).await.unwrap())
        };
        assert_eq!(page("").await, names[..3]);
        assert_eq!(page(names[2]).await, names[3..]);
    }
}

pub(crate) async fn status_queries_see_every_owner(backend: &impl Backend) {
    let store = backend.open().await;
    let (own, other) = (create(&store, "alice", "e\u{301}", b"1").await, create(&store, "bob", "b", b"2").await);
    let list = async |scope, name: Option<&str>| {
        names_of(store.list_in(scope, name.map(str::to_owned), None, 9).await.unwrap())
    };
    assert_eq!(list(FileScope::All, None).await, ["b", "e\u{301}"]);
    assert_eq!(list(FileScope::All, Some("é")).await, ["e\u{301}"]);
    assert_eq!(list(FileScope::User(user("bob")), None).await, ["b"]);
    assert_eq!(list(FileScope::User(user("bob")), Some("é")).await, [""; 0]);
    assert_eq!(store.list_in(FileScope::All, Some("b".to_owned()), Some(other.id.clone()), 9).await.unwrap(), []);
    let both = [own.id.clone(), other.id.clone()];
    assert_eq!(store.visible_of(both.clone().into(), user("bob")).await.unwrap(), [other.id.clone()].into());
    assert_eq!(store.latest_versions(&both).await.unwrap(), both.clone().map(|file| (file, Version(1))).into());
    assert_eq!(store.changes_after(None, 9).await.unwrap().len(), 2);
    store.outbox_sent(vec![pending(&store).await[0].message_id]).await.unwrap();
    assert_eq!(store.outbox_files().await.unwrap(), [other.id].into());
    assert!(store.oldest_pending_ms().await.unwrap().is_some());
    assert_eq!((store.signed_under().await.unwrap(), store.republish_under([0xab; 32]).await.unwrap()), (None, 2));
    assert_eq!(store.signed_under().await.unwrap(), Some([0xab; 32]));
}

pub(crate) async fn lost_files_are_recovered_from_peers(lost: &impl Backend, backend: &impl Backend) {
    let (lost, store) = (lost.open().await, backend.open().await);
    let file = create(&lost, "alice", "a", b"one").await;
    let update = Arc::new(pending(&lost).await[0].event.to_update().unwrap());
    assert_eq!(store.recover(&[update], lost.node()).await.unwrap(), 1);
    assert_eq!(store.bad_contents(), [hash(b"one")]);
    store.bring_back(received(&store, b"one").await).await.unwrap();
    let recovered = store.file(file.id, user("alice"), None).await.unwrap();
    assert_eq!((read(&store, &recovered).await.unwrap(), recovered.sha256), (b"one".to_vec(), file.sha256));
    assert_eq!(store.bad_contents(), []);
}
