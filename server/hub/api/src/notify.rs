//! Tells the receivers of `serve --notify` about rollouts and deployments.
//!
//! The host that commits a change stores its message in the same transaction. Any host then sends it, and deletes it once
//! it has been delivered.

mod chat;
mod receiver;
mod sender;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use futures_util::future::join_all;
use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_base::names::QualifiedName;
use grapevine_base::shutdown::Tasks;
use grapevine_base::timers::scaled;
use grapevine_control::notify::News;
use grapevine_control::notify::absence::{Absences, GRACE_MS};
use grapevine_control::output::{health_without_output, message_without_output};
use grapevine_control::wire::notification::{Backlogs, Notification, NotifyEvent};
use grapevine_control::wire::operation::Operation;
use grapevine_control::wire::release_status::page_of;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::{Rollout, State, Trial, TrialState};
use grapevine_fleet::Fleet;
use grapevine_net::tls::Trust;
use grapevine_storage::store::Store;
use grapevine_storage::store::announcements;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::status::FileScope;
use shared::gossip::runtime::millis;
use shared::ids::{FileId, Version};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::HttpConfig;
use crate::monitor::Monitor;
use crate::notify::receiver::Receiver;
pub use crate::notify::receiver::ReceiverUrl;
use crate::notify::sender::Sender;
use crate::public_url::AllowedHost;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for the other machines to report, after the first.
const GATHER_TIME: Duration = Duration::from_secs(2);
/// How often an outage is reviewed while no machine reports a change.
const OUTAGE_INTERVAL: Duration = Duration::from_mins(1);

/// The receivers, before the server has started.
#[derive(Debug)]
pub struct Notifier {
    receivers: Vec<Receiver>,
    public_host: Option<AllowedHost>,
}

/// The receivers of a running server.
#[derive(Debug)]
pub struct Announcer {
    store: Store,
    fleet: Fleet,
    /// The URL of the dashboard.
    dashboard: String,
    senders: Vec<Sender>,
    /// Announces that this host has stored a message.
    stored: watch::Sender<()>,
}

impl Notifier {
    /// Links lead to `public_host`, or else to the listener.
    pub fn new(urls: &[ReceiverUrl], trust: Option<&Trust>, public_host: Option<AllowedHost>) -> reqwest::Result<Self> {
        let receivers = (1..).zip(urls).map(|(number, url)| Receiver::new(number, url.clone(), trust));
        Ok(Self { receivers: receivers.collect::<Result<_, _>>()?, public_host })
    }

    /// Makes `store` record the messages about rollouts. Call it before the first step of a rollout, and keep the result
    /// until after the last.
    pub fn attach(
        self,
        store: &Store,
        fleet: &Fleet,
        config: &HttpConfig,
        bound: SocketAddr,
        monitor: &Monitor,
    ) -> Arc<Announcer> {
        let dashboard = self.origin(config, bound) + &config.base_path.join("/ui/");
        let sender = |receiver| Sender { receiver, store: store.clone(), monitor: monitor.clone() };
        let senders = self.receivers.into_iter().map(sender).collect();
        let stored = watch::Sender::new(());
        let announcer = Arc::new(Announcer { store: store.clone(), fleet: fleet.clone(), dashboard, senders, stored });
        if !announcer.senders.is_empty() {
            store.announce_with(&announcer);
        }
        announcer
    }

    fn origin(&self, config: &HttpConfig, bound: SocketAddr) -> String {
        let scheme = if config.uses_tls { "https" } else { "http" };
        match &self.public_host {
            Some(host) if config.proxies.is_configured() => format!("https://{}", host.authority(None)),
            Some(host) => format!("{scheme}://{}", host.authority(Some(bound.port()))),
            None if bound.ip().is_unspecified() => {
                let own = AllowedHost::own(bound.port()).map(|own| own.authority(None));
                format!("{scheme}://{}", own.unwrap_or_else(|| format!("{}:{}", Ipv4Addr::LOCALHOST, bound.port())))
            }
            None => format!("{scheme}://{bound}"),
        }
    }
}

impl Announcer {
    /// Starts to send messages, and lets the server's `router` send test messages.
    pub fn serve(self: &Arc<Self>, router: Router, tasks: &Tasks) -> Router {
        if !self.senders.is_empty() {
            tasks.spawn(tasks.token().clone().run_until_cancelled_owned(Box::pin(Arc::clone(self).run())));
        }
        router.layer(Extension(Arc::clone(self)))
    }

    async fn run(self: Arc<Self>) {
        let senders = join_all(self.senders.iter().map(|sender| sender.run(self.stored.subscribe())));
        tokio::join!(senders, self.follow_deployments(), self.follow_absences());
    }

    /// Sends a test message to each receiver at once. Returns why they have not accepted it, or `None` without receivers.
    pub(crate) async fn test(&self) -> Option<Vec<String>> {
        let news = News { event: NotifyEvent::Test, version: Version(0), machines: Vec::new(), reason: None };
        let message = self.describe(news, Vec::new(), None);
        let results = join_all(self.senders.iter().map(|sender| sender.receiver.post(&message))).await;
        // A message that was refused may get through now.
        self.stored.send_replace(());
        (!results.is_empty()).then(|| results.into_iter().filter_map(|it| Some(it.err()?.reason)).collect())
    }

    async fn follow_deployments(&self) {
        let mut due = BTreeMap::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let now = Instant::now();
            for file in self.fleet.take_changed_deployments() {
                let at = due.entry(file).or_insert(now + GATHER_TIME);
                *at = (now + GATHER_TIME).min(*at);
            }
            let files: Vec<_> = due.extract_if(.., |_, at| *at <= now).map(|(file, _)| file).collect();
            for file in files {
                let pause = match self.review(&file).await {
                    Ok(pause) => pause,
                    Err(StoreError::NotFound) => None,
                    // The store reports outages and full disks.
                    Err(error) => {
                        debug!("[Notify] failed to review the deployments: {}", explain(&error));
                        Some(GATHER_TIME)
                    }
                };
                due.extend(pause.map(|pause| (file, now + pause)));
            }
        }
    }

    /// Announces what is new. Returns when to look again, even if no machine reports.
    async fn review(&self, file: &FileId) -> Result<Option<Duration>, StoreError> {
        let store = &self.store;
        let (latest, _) = store.file_in(FileScope::All, file.clone(), None).await?;
        let before = store.announced(file.clone()).await?;
        let mut after = before.clone();
        let mut messages = Vec::new();
        for news in after.update(latest.version, &self.fleet.findings(&latest), clock::now_ms()) {
            let Note { publisher, .. } = store.note_of(file.clone(), news.version).await?;
            messages.push(self.describe(news, vec![format!("{}/{}", latest.owner, latest.name)], publisher));
        }
        let interval = if after.passing_since_ms.is_some() { GATHER_TIME } else { OUTAGE_INTERVAL };
        let pause = (!after.unhealthy.is_empty()).then_some(interval);
        if after != before {
            let has_messages = !messages.is_empty();
            if !store.announce(file.clone(), [before, after], self.queue(messages)).await? {
                return Ok(Some(GATHER_TIME));
            }
            self.stored.send_if_modified(|()| has_messages);
        }
        Ok(pause)
    }

    async fn follow_absences(&self) {
        let mut absences = Absences::default();
        let started = Instant::now();
        loop {
            sleep(scaled(GATHER_TIME)).await;
            if let Err(error) = self.review_absences(&mut absences, millis(started.elapsed())).await {
                // The store reports outages and full disks.
                debug!("[Notify] failed to review the offline machines: {}", explain(&error));
            }
        }
    }

    async fn review_absences(&self, absences: &mut Absences, now_ms: u64) -> Result<(), StoreError> {
        let before = self.store.backlogs().await?.absent;
        let found = self.fleet.attendance(&before);
        let mut after = before.clone();
        let news = absences.review(&mut after, &found, now_ms, millis(scaled(Duration::from_millis(GRACE_MS))));
        if after == before {
            return Ok(());
        }
        let queue = self.queue(news.into_iter().map(|(names, news)| self.describe(news, names, None)).collect());
        let replace = move |backlogs: &mut Backlogs, _now_ms| {
            // Otherwise, another host has announced it.
            if backlogs.absent == before {
                backlogs.absent = after;
                queue(backlogs);
            }
        };
        self.store.change_backlogs(replace).await?;
        self.stored.send_replace(());
        Ok(())
    }

    /// Returns the change that stores `messages` for every receiver.
    fn queue(&self, messages: Vec<Notification>) -> impl FnOnce(&mut Backlogs) + use<> {
        let receivers = self.senders.len();
        move |backlogs| messages.iter().for_each(|message| backlogs.push(receivers, message))
    }

    fn describe(&self, news: News, names: Vec<String>, publisher: Option<String>) -> Notification {
        self.compose(news, None, names, publisher)
    }

    fn compose(
        &self,
        mut news: News,
        operation: Option<&Operation>,
        names: Vec<String>,
        publisher: Option<String>,
    ) -> Notification {
        let page = match names.as_slice() {
            [name, others @ ..] if others.is_empty() || news.event.is_of_change() => page_of(name),
            _ => String::new(),
        };
        let keys: Vec<_> = names.iter().filter_map(|name| Some(name.parse::<QualifiedName>().ok()?.key())).collect();
        let restarted = operation.and_then(|it| it.service.clone());
        let services: BTreeSet<_> = match &restarted {
            Some(service) => [service.clone()].into(),
            None => keys.iter().flat_map(|key| self.fleet.declared(*key).names).collect(),
        };

        // A receiver may read what every machine may.
        if news.reason.is_some() && self.fleet.companions(&keys).iter().any(|artifact| artifact.has_readers) {
            let replace = if news.event == NotifyEvent::Unhealthy || (restarted.is_some() && !news.machines.is_empty())
            {
                health_without_output
            } else {
                message_without_output
            };
            news.reason = news.reason.as_deref().map(replace);
        }

        let url = format!("{}{page}", self.dashboard);
        news.describe(operation, names, services.into_iter().collect(), publisher, url, clock::rfc3339(clock::now_ms()))
    }
}

impl announcements::Announcer for Announcer {
    fn of_operation(&self, operation: &Operation) -> Notification {
        let of_service = operation.service.as_ref().and_then(|service| self.fleet.service_names().remove(service));
        let names = of_service.into_iter().flatten().map(|name| name.to_string());
        let names = names.chain(operation.artifacts().map(|it| it.name.clone())).collect();
        self.compose(operation.into(), Some(operation), names, operation.user.clone())
    }

    fn of_rollout(&self, rollout: &Rollout, note: Note) -> Option<Notification> {
        let update = &rollout.candidate.update;
        let first = format!("{}/{}", update.owner.as_ref()?, update.name);
        let names = [first].into_iter().chain(note.with.into_iter().map(|it| it.name));
        Some(self.describe(rollout_news(rollout)?, names.collect(), note.publisher))
    }

    fn receiver_count(&self) -> usize {
        self.senders.len()
    }

    fn committed(&self) {
        self.stored.send_replace(());
    }
}

fn rollout_news(rollout: &Rollout) -> Option<News> {
    let candidate = rollout.candidate.update.version;
    let (event, version) = match rollout.state {
        State::Promoted(version) => (NotifyEvent::Promoted, version),
        State::Aborted(_) => (NotifyEvent::Aborted, candidate),
        State::Paused(_) => (NotifyEvent::Paused, candidate),
        State::Running | State::Passed | State::Superseded | State::Withdrawn => return None,
    };
    let is_concerned = |trial: &&Trial| {
        if event == NotifyEvent::Aborted { trial.failure().is_some() } else { trial.state == TrialState::Confirmed }
    };
    let machines = rollout.trials.values().filter(is_concerned).map(|trial| trial.name.clone()).collect();
    Some(News { event, version, machines, reason: rollout.summary().1 })
}
