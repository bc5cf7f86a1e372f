//! The part of the conformance suite that covers sets.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use grapevine_control::notify::News;
use grapevine_control::wire::notification::{Notification, NotifyEvent};
use grapevine_control::wire::operation::Operation;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_storage::store::Store;
use grapevine_storage::store::announcements::Announcer;
use grapevine_storage::store::commit::{CommitError, Content, Effect, Outcome, Request, Staging};
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::readers::Readers;

use crate::backend::Backend;
use crate::commits::{by_name, keyed, set_policy, state, upload};
use crate::{hash, new_content, pending, read};

/// Returns a public certificate and its confidential key, under a policy.
async fn pair(store: &Store) -> [FileRecord; 2] {
    let secret = Request { readers: Readers::Set("role=web".parse().unwrap()), ..by_name("key") };
    let files = [upload(store, by_name("cert"), "cert", b"cert").await, upload(store, secret, "key", b"key").await];
    let files = files.map(|outcome| outcome.unwrap().file);
    for file in &files {
        set_policy(store, file).await;
    }
    files
}

async fn park(store: &Store, files: &[FileRecord], edition: &str) {
    for file in files {
        let new = new_content(store, &file.name, format!("{} {edition}", file.name).as_bytes()).await;
        store.park(file.clone(), new).await.unwrap();
    }
}

async fn commit(store: &Store, edition: &str, staging: Staging) -> Result<Vec<Outcome>, CommitError> {
    let member = |name| {
        let text = format!("{name} {edition}");
        (keyed(&text, Request { staging, ..by_name(name) }), Content::Kept(hash(text.as_bytes())))
    };
    store.commit_set(vec![member("cert"), member("key")], 3).await
}

pub(crate) async fn set_is_published_whole_or_not_at_all(backend: &impl Backend) {
    let store = backend.open().await;
    let files = pair(&store).await;
    park(&store, &files[1..], "new").await;
    assert_eq!(store.readers_of_content(hash(b"key new")).await.unwrap(), ["role=web".parse().unwrap()]);

    park(&store, &files[..1], "new").await;
    park(&store, &files[1..], "of another job").await;
    let refused = commit(&store, "new", Staging::Bypass).await;
    assert!(matches!(&refused, Err(CommitError::Displaced(name)) if name == "key"), "{refused:?}");
    let refused = commit(&store, "of another job", Staging::Bypass).await;
    assert!(matches!(&refused, Err(CommitError::NotKept(name)) if name == "cert"), "{refused:?}");
    assert_eq!(pending(&store).await.len(), 2);
    assert!(store.standing_orders().await.unwrap().ties.is_empty());

    park(&store, &files[1..], "new").await;
    for is_replayed in [false, true] {
        let outcomes = commit(&store, "new", Staging::Bypass).await.unwrap();
        assert!(
            outcomes.iter().all(|it| it.effect == Effect::Updated && it.is_replayed == is_replayed),
            "{outcomes:?}"
        );
        assert_eq!(read(&store, &outcomes[1].file).await.unwrap(), b"key new");
        assert_eq!(pending(&store).await.len(), 4);
    }
    assert_eq!(store.standing_orders().await.unwrap().ties.len(), 2);
    assert_eq!(store.readers(files[0].id.clone()).await.unwrap(), None);
    assert_eq!(store.readers(files[1].id.clone()).await.unwrap(), "role=web".parse().ok());
}

pub(crate) async fn members_share_one_rollout(backend: &impl Backend) {
    let store = backend.open().await;
    let files = pair(&store).await;
    let [cert, key] = &files;
    let pass = async || {
        let passed = store.coordinate(key.id.clone(), |stored, _now_ms| {
            stored.rollout.iter_mut().filter(|it| it.is_open()).for_each(|it| it.state = State::Passed);
        });
        passed.await.unwrap();
    };

    park(&store, &files, "replaced").await;
    commit(&store, "replaced", Staging::Obey).await.unwrap();
    upload(&store, by_name("cert"), "cert", b"alone").await.unwrap();
    pass().await;
    assert_eq!([state(&store, cert).await, state(&store, key).await], [State::Running, State::Withdrawn]);

    park(&store, &files, "promoted").await;
    commit(&store, "promoted", Staging::Obey).await.unwrap();
    assert_eq!(pending(&store).await.len(), 2);
    pass().await;
    assert_eq!(pending(&store).await.len(), 4);

    let ties = store.standing_orders().await.unwrap().ties;
    assert_eq!(ties.values().flatten().map(|tie| tie.version.0).collect::<Vec<_>>(), [2, 2]);
    let second = cert.version.next().unwrap();
    assert_eq!(store.notes(cert.id.clone(), second..=second).await.unwrap()[&2].note.subject(), "(with alice/key v2)");
}

pub(crate) async fn push_of_an_unchanged_member_leaves_the_rollout_its_operation(backend: &impl Backend) {
    let store = backend.open().await;
    let files = pair(&store).await;
    park(&store, &files[..1], "new").await;
    let deployed = |name| Request { is_deployed: true, ..by_name(name) };
    let members = vec![
        (deployed("cert"), Content::Kept(hash(b"cert new"))),
        (deployed("key"), Content::Version(files[1].version)),
    ];
    let rollout = store.commit_set(members, 3).await.unwrap()[0].operation.unwrap();

    upload(&store, deployed("key"), "key", b"key").await.unwrap();
    assert_eq!(state(&store, &files[0]).await, State::Running);
    assert!(store.operation(rollout).await.unwrap().record.operation.is_open());
}

/// Announces promotions and operations to two receivers, and never writes to the store itself.
#[derive(Default)]
pub(crate) struct TwoReceivers {
    commits: AtomicUsize,
}

impl Announcer for TwoReceivers {
    fn of_rollout(&self, rollout: &Rollout, note: Note) -> Option<Notification> {
        let State::Promoted(version) = rollout.state else { return None };
        let news = News { event: NotifyEvent::Promoted, version, machines: Vec::new(), reason: None };
        let names = vec![rollout.candidate.update.name.clone()];
        Some(news.describe(None, names, Vec::new(), note.publisher, String::new(), String::new()))
    }

    fn of_operation(&self, operation: &Operation) -> Notification {
        News::from(operation).describe(Some(operation), Vec::new(), Vec::new(), None, String::new(), String::new())
    }

    fn receiver_count(&self) -> usize {
        2
    }

    fn committed(&self) {
        self.commits.fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) async fn change_of_state_is_stored_with_one_message(backend: &impl Backend) {
    let store = backend.open().await;
    let announcer = Arc::new(TwoReceivers::default());
    store.announce_with(&announcer);
    let files = pair(&store).await;
    park(&store, &files, "new").await;
    commit(&store, "new", Staging::Obey).await.unwrap();

    // The second step changes nothing.
    for _ in 0..2 {
        let passed = store.coordinate(files[0].id.clone(), |stored, _now_ms| {
            stored.rollout.iter_mut().filter(|it| it.is_open()).for_each(|it| it.state = State::Passed);
        });
        passed.await.unwrap();

        let backlogs = store.backlogs().await.unwrap().receivers;
        let waiting: Vec<_> =
            backlogs.iter().flat_map(|it| &it.messages).map(|it| (it.name.as_str(), it.version)).collect();
        assert_eq!(waiting, [("cert", 2); 2]);
        assert_eq!(announcer.commits.load(Ordering::Relaxed), 1);
    }
}
