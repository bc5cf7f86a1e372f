//! Request cancellation and throttling, scoped to a component.

use std::collections::BTreeMap;
use std::time::Duration;

use dashboard::api::RestError;
use futures_util::future::{AbortHandle, abortable};
use leptos::leptos_dom::helpers::set_timeout;
use leptos::prelude::*;
use shared::ids::UserId;

use crate::session::Session;
use crate::tasks;

/// Runs requests and aborts them when the owning component is unmounted. Copies share state.
#[derive(Debug, Clone, Copy)]
pub struct RequestScope {
    running: StoredValue<(u32, BTreeMap<u32, AbortHandle>), LocalStorage>,
}

impl RequestScope {
    /// Creates a scope owned by the current component.
    pub fn new() -> Self {
        let running = StoredValue::new_local((0, BTreeMap::<u32, AbortHandle>::new()));
        on_cleanup(move || {
            running.try_update_value(|(_, running)| running.values().for_each(AbortHandle::abort));
        });
        Self { running }
    }

    /// Runs `request` until it completes or the component is unmounted.
    pub fn run(self, request: impl Future<Output = ()> + 'static) {
        let (request, abort) = abortable(request);
        let number = self.running.try_update_value(|(last, running)| {
            *last += 1;
            running.insert(*last, abort);
            *last
        });
        let Some(number) = number else { return }; // already unmounted
        tasks::spawn(async move {
            if request.await.is_ok() {
                self.running.try_update_value(|(_, running)| running.remove(&number));
            }
        });
    }

    /// Sends `request` as the current user if the server is reachable, and then shows `done` or the error.
    pub(crate) fn act(
        self,
        session: Session,
        done: String,
        request: impl AsyncFnOnce(UserId) -> Result<(), RestError> + 'static,
    ) {
        if session.may_act() {
            self.run(async move {
                session.report(request(session.user.get_untracked()).await, done);
            });
        }
    }
}

/// Runs an action at most once per interval. Calls during the interval are coalesced into one run at its end.
#[derive(Debug, Clone, Copy)]
pub struct Throttle {
    interval: Duration,
    state: StoredValue<ThrottleState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ThrottleState {
    Idle,
    CoolingDown,
    /// The action was requested during the throttle interval and will run when the interval ends.
    Pending,
}

impl Throttle {
    pub fn new(interval: Duration) -> Self {
        Self { interval, state: StoredValue::new(ThrottleState::Idle) }
    }

    /// Runs `action` now, or when the current interval ends.
    pub fn run(self, action: impl Fn() + Copy + 'static) {
        match self.state.try_get_value() {
            Some(ThrottleState::Idle) => {
                self.state.set_value(ThrottleState::CoolingDown);
                action();
                set_timeout(move || self.end_interval(action), self.interval);
            }
            Some(ThrottleState::CoolingDown | ThrottleState::Pending) => self.state.set_value(ThrottleState::Pending),
            None => {} // already unmounted
        }
    }

    fn end_interval(self, action: impl Fn() + Copy + 'static) {
        let state = self.state.try_get_value();
        self.state.try_set_value(ThrottleState::Idle);
        if state == Some(ThrottleState::Pending) {
            self.run(action);
        }
    }
}

impl Default for RequestScope {
    fn default() -> Self {
        Self::new()
    }
}
