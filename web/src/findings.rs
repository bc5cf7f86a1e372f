//! Fetches the state of names and receivers, which the event stream leaves out, for the header and all views.

use dashboard::model::headline::Attention;
use dashboard::problems::count_names;
use gloo_timers::future::TimeoutFuture;
use leptos::prelude::*;
use shared::wire::fleet::RolloutOut;
use shared::wire::notification::ReceiverCondition;
use shared::wire::overview::Overview;
use shared::wire::release_status::ReleaseOut;

use crate::components::reactive::effect;
use crate::refetch::{Fetched, refetch_even_if_hidden};
use crate::rest;
use crate::session::Session;

/// The newest incomplete deliveries, among which the failed ones are looked for.
const DELIVERIES: &str = "limit=500&complete=false&expected=true";
/// Receivers do not change with the fleet.
const RECEIVER_PAUSE_MS: u32 = 5000;

/// Copies share state.
#[derive(Clone, Copy)]
pub(crate) struct Findings {
    pub(crate) releases: Fetched<Vec<ReleaseOut>>,
    /// Empty while no machine has a failed file.
    pub(crate) deliveries: RwSignal<Vec<RolloutOut>>,
    pub(crate) receivers: RwSignal<Option<ReceiverCondition>>,
}

impl Findings {
    /// Keeps the findings, and their summary in the session's model, up to date.
    pub(crate) fn track(session: Session) -> Self {
        let findings =
            Self { releases: Fetched::new(), deliveries: RwSignal::default(), receivers: RwSignal::default() };
        let holds = move |test: fn(&Overview) -> bool| session.model.with(|model| model.overview().is_some_and(test));
        let has_failures = move || holds(|overview| overview.machines().any(|(_, machine)| machine.files_failed > 0));
        // Each visit to a view starts with a request.
        let input = move || Some((has_failures(), session.address.get()));
        refetch_even_if_hidden(session, input, move |(has_failures, _)| async move {
            findings.releases.set(rest::releases::list(None).await);
            if !has_failures {
                findings.deliveries.set(Vec::new());
            } else if let Ok(page) = rest::fleet::rollouts(DELIVERIES).await {
                findings.deliveries.set(page.items);
            }
        });
        // Otherwise `/ready` responds with an error.
        let is_ready = move || holds(|overview| !overview.conditions.keys().any(|condition| condition.stops_uploads()));
        refetch_even_if_hidden(
            session,
            move || is_ready().then_some(()),
            move |()| async move {
                if let Ok(receivers) = rest::fleet::failing_receivers().await {
                    findings.receivers.set(receivers);
                }
                TimeoutFuture::new(RECEIVER_PAUSE_MS).await;
            },
        );
        effect(move || {
            let names = findings.releases.or_default(|releases| count_names(releases, &findings.deliveries.read()));
            let attention = Attention { names, are_notifications_failing: findings.receivers.with(Option::is_some) };
            session.model.maybe_update(|model| model.set_attention(attention));
        });
        findings
    }
}
