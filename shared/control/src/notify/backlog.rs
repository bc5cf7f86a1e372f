//! Keeps each message until its receiver has accepted it.

use shared::format::counted;

use crate::wire::notification::{Backlog, Backlogs, Notification};

/// Messages that wait for one receiver. Beyond this, it misses the oldest.
const MAX_WAITING: usize = 256;
/// For how long a message that the receiver fails to process may block the others.
const BLOCKING_MS: u64 = 3_600_000;

/// The result of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    Delivered,
    Unanswered,
    /// The receiver has a problem that may pass.
    Deferred,
    Refused,
}

impl Backlogs {
    pub fn push(&mut self, receivers: usize, message: &Notification) {
        self.receivers.resize_with(receivers.max(self.receivers.len()), Backlog::default);
        for backlog in self.receivers.iter_mut().take(receivers) {
            backlog.messages.push_back(message.clone());
            if backlog.messages.len() > MAX_WAITING {
                backlog.messages.pop_front();
                backlog.dropped += 1;
            }
        }
    }
}

impl Backlog {
    /// Returns the oldest message, and keeps other hosts from sending it for `lease_ms`.
    pub fn begin(&mut self, now_ms: u64, lease_ms: u64) -> Option<Notification> {
        let message = self.messages.front()?;
        // A due time that is further away than any pause was set before the clock stepped back.
        if (now_ms + 1..=now_ms + BLOCKING_MS).contains(&self.due_ms) {
            return None;
        }
        self.due_ms = now_ms + lease_ms;
        let note = format!("({} dropped) ", counted(self.dropped, "earlier message"));
        let text = if self.dropped > 0 { note + &message.text } else { message.text.clone() };
        Some(Notification { text, ..message.clone() })
    }

    /// Applies the result of sending `sent`. Returns whether it has dropped that message, which it does only for a later one.
    pub fn end(&mut self, sent: &Notification, attempt: Attempt, pause_ms: u64, now_ms: u64) -> bool {
        self.due_ms = now_ms + pause_ms.min(BLOCKING_MS);
        let is_sent = |it: &Notification| (it.event, &it.time, &it.name) == (sent.event, &sent.time, &sent.name);
        if !self.messages.front().is_some_and(is_sent) {
            return false;
        }
        self.deferred_since_ms = (attempt == Attempt::Deferred).then_some(self.deferred_since_ms.unwrap_or(now_ms));
        let is_blocking = self.deferred_since_ms.is_some_and(|since_ms| now_ms > since_ms + BLOCKING_MS);
        let is_hopeless = attempt == Attempt::Refused || is_blocking;
        let is_dropped = is_hopeless && self.messages.len() > 1;
        if is_dropped || attempt == Attempt::Delivered {
            self.messages.pop_front();
            self.deferred_since_ms = None;
            self.dropped = if is_dropped { self.dropped + 1 } else { 0 };
        }
        is_dropped
    }
}
