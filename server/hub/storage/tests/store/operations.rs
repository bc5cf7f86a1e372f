//! The part of the conformance suite that covers operations, and the safeguards of deployed names.

use std::sync::Arc;

use grapevine_control::wire::operation::{OperationId, OperationKind, OperationOutcome};
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_storage::store::commit::{Allowances, CommitError, Content, Outcome, Request, Target};
use grapevine_storage::store::operations::Topic;
use grapevine_storage::store::{NewContent, Store};
use shared::ids::Version;
use shared::wire::directory::MEDIA_TYPE;

use crate::backend::{Backend, KEPT_VERSIONS};
use crate::commits::{by_id, by_name, keyed, upload};
use crate::sets::TwoReceivers;
use crate::{TIMEOUT, new_content, user};

fn deployed(request: Request) -> Request {
    Request { is_deployed: true, is_name_deployed: true, ..request }
}

async fn push(store: &Store, bytes: &[u8]) -> Result<Outcome, CommitError> {
    upload(store, deployed(by_name("a")), "a", bytes).await
}

async fn roll_back(store: &Store, version: u64) -> Outcome {
    let note = Note { origin: Some(Origin::Rollback { version }), ..Note::default() };
    store.commit(Request { note, ..deployed(by_name("a")) }, Content::Version(Version(version))).await.unwrap()
}

/// Stores an outcome, as a host does that has read the operation while it was open.
async fn decide(store: &Store, mut record: Record, outcome: OperationOutcome) {
    record.end(outcome, None, "now");
    store.update_operations(vec![record]).await.unwrap();
}

async fn record(store: &Store, id: Option<OperationId>) -> Record {
    store.operation(id.unwrap()).await.unwrap().record
}

pub(crate) async fn commit_to_a_deployed_name_is_one_operation_with_one_outcome(backend: &impl Backend) {
    let store = backend.open().await;
    let announcer = Arc::new(TwoReceivers::default());
    store.announce_with(&announcer);
    assert_eq!(upload(&store, by_name("a"), "a", b"one").await.unwrap().operation, None);

    let with_key = async || upload(&store, keyed("k", deployed(by_name("a"))), "a", b"two").await.unwrap().operation;
    let first = with_key().await;
    assert_eq!([with_key().await, push(&store, b"two").await.unwrap().operation], [first; 2], "a replay, and a join");

    let stale = record(&store, first).await;
    let rollback = record(&store, roll_back(&store, 1).await.operation).await;
    decide(&store, stale, OperationOutcome::Succeeded).await;
    decide(&store, rollback.clone(), OperationOutcome::Succeeded).await;
    decide(&store, rollback, OperationOutcome::Failed).await;
    store.close(TIMEOUT).await;

    let store = backend.open().await;
    let all = store.operations(Some([Topic::artifact("alice/a")].into()), None, 10).await.unwrap();
    assert_eq!(
        all.iter().map(|it| (it.operation.kind, it.operation.outcome)).collect::<Vec<_>>(),
        [(OperationKind::Rollback, OperationOutcome::Succeeded), (OperationKind::Push, OperationOutcome::Superseded)]
    );
    assert_eq!(store.watched_operations().await.unwrap().0.len(), 0);

    let backlogs = store.backlogs().await.unwrap().receivers;
    let texts: Vec<_> = backlogs.iter().flat_map(|it| &it.messages).map(|it| it.text.trim()).collect();
    assert_eq!(texts, ["The rollback to alice/a v1, as alice/a v3 has succeeded"; 2]);
}

pub(crate) async fn withdrawn_content_is_refused_also_after_it_is_pruned(backend: &impl Backend) {
    let store = backend.open().await;
    let is_refused = async |bytes| matches!(push(&store, bytes).await, Err(CommitError::Withdrawn(_, Version(3))));
    push(&store, b"good").await.unwrap();
    push(&store, b"bad").await.unwrap();
    for outcome in [OperationOutcome::Succeeded, OperationOutcome::Failed] {
        let attempt = record(&store, roll_back(&store, 1).await.operation).await;
        assert!(is_refused(b"bad").await);
        decide(&store, attempt, outcome).await;
        assert!(is_refused(b"bad").await, "the rollback has worked once");
    }

    for fix in 0..KEPT_VERSIONS {
        push(&store, fix.to_string().as_bytes()).await.unwrap();
    }
    assert!(is_refused(b"bad").await);

    let again = Request { allows: Allowances { withdrawn: true, ..Allowances::default() }, ..deployed(by_name("a")) };
    upload(&store, again, "a", b"bad").await.unwrap();
    push(&store, b"other").await.unwrap();
    let latest = push(&store, b"bad").await.expect("it has been published again").file.version;

    let failing = record(&store, roll_back(&store, latest.0 - 1).await.operation).await;
    decide(&store, failing, OperationOutcome::Failed).await;
    push(&store, b"bad").await.expect("a failed rollback withdraws nothing");
}

pub(crate) async fn deployed_name_keeps_its_kind_its_content_and_its_file(backend: &impl Backend) {
    let store = backend.open().await;
    let directory = async |request, bytes| {
        let new = NewContent { content_type: MEDIA_TYPE.to_owned(), ..new_content(&store, "a", bytes).await };
        store.commit(request, new.into()).await
    };
    let site = directory(deployed(by_name("a")), b"site").await.unwrap().file;

    for request in [by_name("a"), by_id(&site)].map(deployed) {
        let refused = upload(&store, request, "a", b"tar").await;
        assert!(matches!(refused, Err(CommitError::NotADirectory(_))), "{refused:?}");
    }
    let allows = Allowances { kind_change: true, ..Allowances::default() };
    upload(&store, Request { allows, ..deployed(by_id(&site)) }, "a", b"file").await.unwrap();

    for request in [by_name("a"), by_id(&site)].map(deployed) {
        let refused = (directory(request.clone(), b"site").await, upload(&store, request, "a", b"").await);
        assert!(matches!(refused, (Err(CommitError::NotAFile(_)), Err(CommitError::Empty(_)))), "{refused:?}");
    }

    let new_file = || Request::new(user("alice"), Target::NewFile);
    let other = upload(&store, new_file(), "b", b"other").await.unwrap().file;
    upload(&store, new_file(), "b", b"other").await.expect("other names stay repeatable");
    for request in [new_file(), by_id(&other)] {
        let refused = upload(&store, Request { is_name_deployed: true, ..request }, "a", b"second").await;
        assert!(matches!(refused, Err(CommitError::SecondFile(_))), "{refused:?}");
    }
}

pub(crate) async fn each_subject_keeps_its_newest_thousand(backend: &impl Backend) {
    let store = backend.open().await;
    let restart =
        async |service: &str| store.order_restart(service.to_owned(), 0, None, Asker::default()).await.unwrap();
    let other = restart("worker").await;
    let mut ids = Vec::new();
    for _ in 0..1002 {
        ids.insert(0, restart("shop").await);
    }

    let list = async |before| {
        let page = store.operations(Some([Topic::service("shop")].into()), before, 600).await.unwrap();
        page.into_iter().filter_map(|it| it.operation.id).collect::<Vec<_>>()
    };
    assert_eq!([list(None).await, list(Some(ids[599])).await].concat(), ids[..1000]);
    assert!(store.operation(ids[1000]).await.is_err());

    let current: Vec<_> = store.current_orders().await.unwrap().into_iter().filter_map(|it| it.operation.id).collect();
    assert!(current.len() == 2 && current.contains(&other) && current.contains(&ids[0]), "{current:?}");

    store.abandon_restarts().await.unwrap();
    assert_eq!(record(&store, Some(other)).await.operation.outcome, OperationOutcome::Superseded);
}
