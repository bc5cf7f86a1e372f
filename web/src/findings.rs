//! Fetches the state of names and the conditions that the event stream leaves out, for the header and all views.

use std::pin::Pin;

use dashboard::api::RestError;
use dashboard::layout::overlay::Overlay;
use dashboard::problems::{self, Reporter};
use dashboard::small_map::SmallMap;
use gloo_timers::future::TimeoutFuture;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::readiness::UnstreamedCondition;
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::prelude::*;
use shared::ids::{FileId, PeerId};
use shared::wire::condition::Condition;
use shared::wire::overview::Overview;
use wasm_split_helpers::SplitLoaderError;

use crate::components::reactive::effect;
use crate::refetch::{Fetched, refetch, refetch_on_events};
use crate::rest;
use crate::session::Session;

/// Lengthens each request for the conditions, so that a busy fleet does not make them frequent.
const CONDITION_PAUSE_MS: u32 = 1000;

type Pending<T, E> = Pin<Box<dyn Future<Output = Result<T, E>>>>;
type Loader = fn() -> Pending<Requests, SplitLoaderError>;

/// The requests whose code is not part of the first load.
pub(crate) struct Requests {
    releases: fn() -> Pending<Vec<ReleaseOut>, RestError>,
    reporters: fn() -> Pending<Vec<Reporter>, RestError>,
}

impl Requests {
    pub(crate) fn new() -> Self {
        Self { releases: || Box::pin(rest::releases::list(None)), reporters: || Box::pin(rest::fleet::reporters()) }
    }

    async fn load(loader: Loader) -> Result<Self, RestError> {
        loader().await.map_err(|_cause| RestError::Browser("loading a module; reload the page".to_owned()))
    }
}

/// Copies share state.
#[derive(Clone, Copy)]
pub(crate) struct Findings {
    pub(crate) releases: Fetched<Vec<ReleaseOut>>,
    /// Empty while no machine has a failed file.
    pub(crate) deliveries: Fetched<Vec<DeliveryOut>>,
    /// Empty while no machine reports a condition.
    machines: RwSignal<Vec<Reporter>>,
    unstreamed: RwSignal<Vec<UnstreamedCondition>>,
    /// What the map shows of the name that is chosen in the Live view.
    pub(crate) overlay: RwSignal<Overlay>,
    /// The live releases of each machine, for the peer list.
    pub(crate) running: RwSignal<SmallMap<PeerId, String>>,
}

impl Findings {
    /// Keeps the findings, and their summary in the session's model, up to date.
    pub(crate) fn track(session: Session, loader: Loader) -> Self {
        let findings = Self {
            releases: Fetched::new(),
            deliveries: Fetched::new(),
            machines: RwSignal::default(),
            unstreamed: RwSignal::default(),
            overlay: RwSignal::default(),
            running: RwSignal::default(),
        };
        let holds = move |test: fn(&Overview) -> bool| session.model.with(|model| model.overview().is_some_and(test));
        let has_failures = move || holds(|overview| overview.machines().any(|(_, machine)| machine.files_failed > 0));
        // Each visit to a view starts with a request.
        refetch_on_events(
            session,
            move || Some(session.address.get()),
            findings.releases,
            move |_| async move {
                findings.releases.set(findings.list_releases(loader).await);
            },
        );
        refetch_on_events(
            session,
            move || Some(has_failures()),
            findings.deliveries,
            move |has_failures| async move {
                findings.deliveries.set(if has_failures {
                    rest::fleet::failed_deliveries().await
                } else {
                    Ok(Vec::new())
                });
            },
        );
        findings.track_machines(session, loader, move || {
            holds(|it| it.conditions.contains_key(&Condition::MachinesUnhealthy))
        });
        // While uploads are refused, `/ready` returns 503, which the browser would log at each request.
        let is_ready = move || holds(|overview| !overview.conditions.keys().any(|condition| condition.stops_uploads()));
        refetch(
            session,
            move || is_ready().then_some(()),
            // These conditions change without an event.
            || true,
            move |()| async move {
                if let Ok(conditions) = rest::fleet::unstreamed_conditions().await {
                    findings.unstreamed.set(conditions);
                }
                TimeoutFuture::new(CONDITION_PAUSE_MS).await;
            },
        );
        effect(move || {
            let mut attention = findings.read(problems::attention);
            if findings.releases.is_failing() || findings.deliveries.is_failing() {
                attention.names = None;
            }
            session.model.maybe_update(|model| model.set_attention(attention));
        });
        findings
    }

    fn track_machines(self, session: Session, loader: Loader, have_conditions: impl Fn() -> bool + Copy + 'static) {
        refetch(
            session,
            move || Some(have_conditions()),
            have_conditions,
            move |have_conditions| async move {
                let fetch = async { (Requests::load(loader).await?.reporters)().await };
                let fetched = if have_conditions { fetch.await } else { Ok(Vec::new()) };
                if let Ok(machines) = fetched
                    && *self.machines.read_untracked() != machines
                {
                    self.machines.set(machines);
                }
            },
        );
    }

    /// Loads the parser only once a name is deployed. Its module is then needed anyway, by both Releases and Live.
    async fn list_releases(self, loader: Loader) -> Result<Vec<ReleaseOut>, RestError> {
        if untrack(|| self.releases.or_default(Vec::is_empty)) && !rest::releases::exist().await? {
            return Ok(Vec::new());
        }
        (Requests::load(loader).await?.releases)().await
    }

    /// Returns whether machines deploy `file`. Reactive.
    pub(crate) fn is_deployed(self, file: &FileId) -> bool {
        self.releases.or_default(|all| all.iter().any(|release| release.id == file.as_str()))
    }

    /// Reactive.
    pub(crate) fn read<T>(self, read: impl FnOnce(problems::Fetched<'_>) -> T) -> T {
        let machines = &self.machines.read();
        let unstreamed = &self.unstreamed.read();
        self.releases.or_default(|releases| {
            self.deliveries
                .or_default(|deliveries| read(problems::Fetched { releases, deliveries, machines, unstreamed }))
        })
    }
}
