//! The one wait of all commands. It reads its subject until that has a result, and retries while the server is unavailable.
//!
//! A [`Subject`] is an [`operation`], a [`delivery`], a [`service`], or the listing of `status`.

mod board;
pub mod delivery;
pub(crate) mod notices;
pub mod operation;
pub mod quorum;
mod service;
pub mod verdict;

use std::time::Duration;

use grapevine_base::timers::scaled;
use shared::wire::rest::FileOut;
use tokio::time::{Instant, sleep_until};

use crate::client::Client;
use crate::error::ClientError;
use crate::wait::board::Board;
pub(crate) use crate::wait::board::{Cadence, Frame};
use crate::wait::verdict::{Terms, Until, Verdict};

/// Shortest time between two readings, and the longest poll of a subject that shows its progress.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long failures must persist before they end the wait for a delivery. Machines retry twice in this time.
const FAILURE_GRACE: Duration = Duration::from_secs(4);
/// How long a wait without a time limit lasts without progress.
const STALL_TIME: Duration = Duration::from_mins(5);
/// Machines report nothing of a candidate's download, so a download gets the time that it takes at this speed.
const MIN_DOWNLOAD_BYTES_PER_S: u64 = 1 << 20;

/// What a command can wait for.
pub trait Subject {
    /// Reads it again. The server may hold the request for a moment, until there is a result.
    fn refresh(&mut self, wait: &Wait) -> impl Future<Output = Result<(), ClientError>>;

    fn read(&self, terms: Terms) -> Reading;
}

/// A subject at one instant.
#[derive(Debug)]
pub struct Reading {
    /// The result, if the wait ended now.
    pub(crate) verdict: Result<(), Verdict>,
    pub(crate) outlook: Outlook,
    pub(crate) frame: Frame,
    /// The size of the content that a machine is downloading, if any is.
    pub(crate) downloading_bytes: u64,
}

/// Whether a wait that has not succeeded is worth continuing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outlook {
    Open,
    /// It is hopeless if this lasts.
    Failing,
    Hopeless,
}

/// The requests of one command, which share its time limit.
#[derive(Debug, Clone)]
pub struct Wait {
    /// It retries until the wait is over.
    pub(crate) client: Client,
    pub(crate) terms: Terms,
}

impl Wait {
    pub fn start(client: &Client, terms: Terms) -> Self {
        let limit = match terms.until {
            Until::Now => Duration::ZERO,
            Until::Time(limit) => limit,
            Until::Stall => scaled(STALL_TIME),
        };
        Self { client: client.waiting_for(limit), terms }
    }

    /// Updates `subject` until it has a result or the wait is over, and shows its progress. Returns that result.
    ///
    /// # Errors
    /// Fails if a request is rejected, the subject is deleted, or the server is unavailable when the wait ends.
    pub async fn follow(&self, subject: &mut impl Subject) -> Result<Result<(), Verdict>, ClientError> {
        let mut wait = self.clone();
        let mut board = Board::new();
        let mut hopeful_at = Instant::now();
        let mut earliest = Instant::now();

        loop {
            let Reading { verdict, outlook, frame, downloading_bytes } = subject.read(self.terms);
            if outlook != Outlook::Failing {
                hopeful_at = Instant::now();
            }
            if self.terms.until == Until::Stall && board.is_progress(&frame) {
                let download = Duration::from_secs(downloading_bytes / MIN_DOWNLOAD_BYTES_PER_S);
                wait.client = self.client.waiting_for(scaled(STALL_TIME) + download);
            }
            if verdict.is_ok()
                || outlook == Outlook::Hopeless
                || hopeful_at.elapsed() >= FAILURE_GRACE
                || wait.is_over()
            {
                return Ok(verdict);
            }
            board.show(frame);

            // A server that is shutting down ends its polls early.
            sleep_until(earliest).await;
            earliest = Instant::now() + INTERVAL.min(wait.client.remaining());
            subject.refresh(&wait).await?;
        }
    }

    /// Returns the same wait for the owner of another member of a set.
    #[must_use]
    pub fn acting_for(&self, file: &FileOut) -> Self {
        Self { client: self.client.acting_for(file.owner_id.parse().ok()), ..*self }
    }

    fn is_over(&self) -> bool {
        self.client.remaining().is_zero()
    }

    /// Returns whether the reading that begins now may be the last.
    pub(crate) fn is_ending(&self) -> bool {
        self.client.remaining() <= INTERVAL
    }
}
