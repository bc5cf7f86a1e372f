//! Tells the receivers of `serve --notify` about rollouts and deployments. Internal.
//!
//! The host that commits a change announces it, so hosts that share a database send each message once.

mod receiver;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_base::names::QualifiedName;
use grapevine_control::notify::News;
use grapevine_control::wire::notification::{Notification, NotifyEvent};
use grapevine_control::wire::release_status::page_of;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::{Rollout, State, Trial, TrialState};
use grapevine_net::tls::Trust;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::status::FileScope;
use shared::ids::FileId;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::AppState;
use crate::monitor::Monitor;
use crate::notify::receiver::Receiver;
pub use crate::notify::receiver::ReceiverUrl;
use crate::public_url::AllowedHost;

/// Messages that wait for one receiver. Beyond this, it misses the oldest.
const QUEUE_LENGTH: usize = 256;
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

#[derive(Clone)]
struct Announcer {
    state: AppState,
    /// The URL of the dashboard.
    dashboard: String,
    queue: broadcast::Sender<(Instant, Notification)>,
}

impl Notifier {
    /// Links lead to `public_host`, or else to the listener.
    ///
    /// # Errors
    /// Fails if an HTTP client cannot be created.
    pub fn new(urls: &[ReceiverUrl], trust: Option<&Trust>, public_host: Option<AllowedHost>) -> reqwest::Result<Self> {
        let receivers = (1..).zip(urls).map(|(number, url)| Receiver::new(number, url.clone(), trust));
        Ok(Self { receivers: receivers.collect::<Result<_, _>>()?, public_host })
    }

    /// `changes` must have been subscribed to before the first step of a rollout.
    pub fn start(
        self,
        state: &AppState,
        changes: broadcast::Receiver<(Rollout, Note)>,
        bound: SocketAddr,
        monitor: &Monitor,
    ) {
        if self.receivers.is_empty() {
            return;
        }
        let tasks = &state.tasks;
        let dashboard = self.origin(state, bound) + &state.config.base_path.join("/ui/");
        let announcer = Announcer { state: state.clone(), dashboard, queue: broadcast::Sender::new(QUEUE_LENGTH) };
        for receiver in self.receivers {
            let deliver = receiver.run(announcer.queue.subscribe(), monitor.clone());
            tasks.spawn(tasks.token().clone().run_until_cancelled_owned(deliver));
        }
        let follow = announcer.clone().follow_rollouts(changes);
        tasks.spawn(tasks.token().clone().run_until_cancelled_owned(follow));
        tasks.spawn(tasks.token().clone().run_until_cancelled_owned(announcer.follow_deployments()));
    }

    fn origin(&self, state: &AppState, bound: SocketAddr) -> String {
        let scheme = if state.config.uses_tls { "https" } else { "http" };
        match &self.public_host {
            Some(host) if state.config.proxies.is_configured() => format!("https://{}", host.authority(None)),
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
    async fn follow_rollouts(self, mut changes: broadcast::Receiver<(Rollout, Note)>) {
        loop {
            match changes.recv().await {
                Ok((rollout, note)) => {
                    let update = &rollout.candidate.update;
                    if let Some((news, owner)) = rollout_news(&rollout).zip(update.owner.as_ref()) {
                        self.send(news, format!("{owner}/{}", update.name), note);
                    }
                }
                Err(RecvError::Lagged(count)) => warn!("[Notify] missed {count} changes of rollouts"),
                Err(RecvError::Closed) => return,
            }
        }
    }

    async fn follow_deployments(self) {
        let mut due = BTreeMap::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let now = Instant::now();
            for file in self.state.swarm.fleet().take_changed_deployments() {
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
        let store = &self.state.store;
        let (latest, _) = store.file_in(FileScope::All, file.clone(), None).await?;
        let before = store.announced(file.clone()).await?;
        let mut after = before.clone();
        let mut messages = Vec::new();
        for news in after.update(latest.version, &self.state.swarm.fleet().findings(&latest), clock::now_ms()) {
            messages.push((store.note_of(file.clone(), news.version).await?, news));
        }
        let interval = if after.passing_since_ms.is_some() { GATHER_TIME } else { OUTAGE_INTERVAL };
        let pause = (!after.unhealthy.is_empty()).then_some(interval);
        if after != before && !store.announce(file.clone(), before, after).await? {
            return Ok(Some(GATHER_TIME));
        }
        for (note, news) in messages {
            self.send(news, format!("{}/{}", latest.owner, latest.name), note);
        }
        Ok(pause)
    }

    fn send(&self, news: News, name: String, note: Note) {
        let url = format!("{}{}", self.dashboard, page_of(&name));
        let declared = name.parse().map(|name: QualifiedName| self.state.swarm.fleet().declared(name.key()));
        let services = declared.unwrap_or_default().names;
        let message = news.describe(name, services, note.publisher, url, clock::rfc3339(clock::now_ms()));
        // The receivers are gone only at shutdown.
        drop(self.queue.send((Instant::now(), message)));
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
