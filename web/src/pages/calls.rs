//! Request cancellation and throttling, scoped to a component.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{AbortHandle, abortable};
use leptos::leptos_dom::helpers::set_timeout;
use leptos::prelude::*;

use crate::tasks;

/// Runs requests and aborts them when the owning component is unmounted. Copies share state.
#[derive(Debug, Clone, Copy)]
pub struct Calls {
    running: StoredValue<(u32, BTreeMap<u32, AbortHandle>), LocalStorage>,
}

impl Calls {
    /// Creates a scope owned by the current component.
    pub fn new() -> Self {
        let running = StoredValue::new_local((0, BTreeMap::<u32, AbortHandle>::new()));
        on_cleanup(move || {
            running.try_update_value(|(_, running)| running.values().for_each(AbortHandle::abort));
        });
        Self { running }
    }

    /// Runs `call` until it completes or the component is unmounted.
    pub fn run(self, call: impl Future<Output = ()> + 'static) {
        let (call, abort) = abortable(call);
        let number = self.running.try_update_value(|(last, running)| {
            *last += 1;
            running.insert(*last, abort);
            *last
        });
        let Some(number) = number else { return }; // already unmounted
        tasks::spawn(async move {
            if call.await.is_ok() {
                self.running.try_update_value(|(_, running)| running.remove(&number));
            }
        });
    }
}

/// Runs an action at most once per interval. Calls during the interval are coalesced into one run at its end.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    pause: Duration,
    state: StoredValue<Pausing>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pausing {
    No,
    Yes,
    /// Another run is due when the interval ends.
    AndDue,
}

impl Pace {
    pub fn new(pause: Duration) -> Self {
        Self { pause, state: StoredValue::new(Pausing::No) }
    }

    /// Runs `act` now, or when the current interval ends.
    pub fn run(self, act: impl Fn() + Copy + 'static) {
        match self.state.try_get_value() {
            Some(Pausing::No) => {
                self.state.set_value(Pausing::Yes);
                act();
                set_timeout(move || self.go_on(act), self.pause);
            }
            Some(Pausing::Yes | Pausing::AndDue) => self.state.set_value(Pausing::AndDue),
            None => {} // already unmounted
        }
    }

    fn go_on(self, act: impl Fn() + Copy + 'static) {
        let state = self.state.try_get_value();
        self.state.try_set_value(Pausing::No);
        if state == Some(Pausing::AndDue) {
            self.run(act);
        }
    }
}

impl Default for Calls {
    fn default() -> Self {
        Self::new()
    }
}
