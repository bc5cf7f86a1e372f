//! Checks whether a server accepts uploads.

use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_control::wire::readiness::ReadyOut;
use shared::wire::event::PartState;
use shared::wire::overview::Overview;
use shared::wire::rest::ConditionOut;
use tracing::warn;

use crate::AppState;

impl AppState {
    /// Returns the readiness report, with the full description of every condition.
    pub(crate) async fn readiness(&self) -> ReadyOut {
        let checked = match self.store.check().await {
            Ok(()) => self.store.outbox_counts().await,
            Err(error) => Err(error),
        };
        let (store, (outbox, dead_lettered)) = match checked {
            Ok((outbox, dead_lettered)) => (PartState::Up, (Some(outbox), Some(dead_lettered))),
            Err(error) => {
                warn!(error = &error as &dyn std::error::Error, "store readiness check failed");
                (PartState::Down { reason: explain(&error) }, (None, None))
            }
        };
        let (broker, bridge, peers) = self.hub.read(|overview| {
            (overview.broker.clone().unwrap_or(PartState::Starting), overview.bridge.clone(), overview.running())
        });
        let depths = self.depths.as_ref().map(|depths| *depths.borrow());
        let dead_letters = match depths {
            None => dead_lettered,
            Some(known) => dead_lettered.zip(known).map(|(dead_lettered, depths)| dead_lettered + depths.dead_letters),
        };
        let conditions = self.hub.read(|overview| self.conditions(overview));
        ReadyOut {
            ready: store == PartState::Up && !conditions.iter().any(|condition| condition.name.stops_uploads()),
            store,
            broker,
            bridge,
            outbox,
            queue: depths.flatten().map(|depths| depths.bridge.messages),
            dead_letters,
            peers,
            machines: self.swarm.fleet().machine_counts(),
            refused_reports: self.swarm.fleet().refused_reports(),
            conditions,
            more_conditions: Vec::new(),
            notifications_failing: None,
        }
    }

    fn conditions(&self, overview: &Overview) -> Vec<ConditionOut> {
        let active = overview.conditions.iter();
        active
            .map(|(name, active)| ConditionOut {
                name: *name,
                detail: active.detail.clone(),
                since: clock::rfc3339(active.since_ms),
                severity: name.severity(),
                docs: self.config.base_path.join(&name.docs()),
            })
            .collect()
    }
}
