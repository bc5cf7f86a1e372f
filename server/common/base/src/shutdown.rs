//! Graceful shutdown: tracks tasks, cancels them through a token and waits for them with a timeout.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

/// A group of long-lived tasks. Clones share the tracker and the cancellation token.
#[derive(Debug, Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    token: CancellationToken,
}

/// Lets all tasks with one result type share a copy of Tokio's task machinery, which shortens the build.
fn boxed<T>(task: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(task)
}

impl Tasks {
    /// Creates a subgroup that is cancelled with this group, and can also be cancelled alone.
    #[must_use]
    pub fn child(&self) -> Self {
        Self { tracker: self.tracker.clone(), token: self.token.child_token() }
    }

    /// Starts a task. It should end soon after [`Tasks::token`] is cancelled.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.tracker.spawn(boxed(task))
    }

    /// Like [`Tasks::spawn`], on another runtime.
    pub fn spawn_on<T: Send + 'static>(
        &self,
        runtime: &Handle,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.tracker.spawn_on(boxed(task), runtime)
    }

    /// Returns the token that is cancelled when this group must stop.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }

    /// Cancels the group's tasks without waiting for them.
    pub fn cancel(&self) {
        self.token.cancel();
    }

    /// Cancels the group and waits up to `limit` for all tracked tasks to finish.
    pub async fn shut_down(&self, limit: Duration) {
        self.token.cancel();
        self.tracker.close();
        if tokio::time::timeout(limit, self.tracker.wait()).await.is_err() {
            warn!(tasks = self.tracker.len(), "tasks did not stop within {limit:?}");
        }
    }
}

/// Handlers for shutdown signals. Once installed, these signals no longer kill the process.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGHUP is ignored so that a server survives its terminal closing.
    _ignored: Option<Signal>,
}

impl StopSignals {
    /// Installs handlers for SIGINT and SIGTERM, and optionally ignores SIGHUP.
    ///
    /// # Errors
    /// Fails if a handler cannot be installed.
    pub fn take(ignore_sighup: bool) -> io::Result<Self> {
        let hang_up = ignore_sighup.then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            _ignored: hang_up,
        })
    }

    /// Waits for SIGINT or SIGTERM. Returns immediately if one is pending.
    pub async fn asked_to_stop(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
