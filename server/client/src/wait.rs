//! The wait of `push`, `promote`, `rollback` and `status`: first for a rollout, if there is one, and then for the
//! delivery. It uses long polls, and retries while the server is unavailable.

mod board;
mod notices;
pub mod quorum;
mod services;
pub mod verdict;

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use grapevine_base::hint::Hint;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_control::wire::facts::Changing;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_control::wire::wait::Waiter;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use crate::client::Client;
use crate::client::policies::Polled;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::wait::board::{Board, Frame};
use crate::wait::notices::{Absentees, Stoppages};
use crate::wait::verdict::{Terms, Verdict};
use crate::{progress, rollout};

/// Longest single poll, below the usual one-minute read timeout of proxies.
const MAX_POLL: Duration = Duration::from_secs(30);
/// Longest poll of a command that shows its progress.
const PROGRESS_POLL: Duration = Duration::from_millis(500);
/// How often a pipe gets the progress of a delivery.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a rollout must run without a trial before a pipe hears of that. It does so briefly before every stage.
const LULL: Duration = Duration::from_secs(2);
/// Shortest time between requests for a delivery.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Shortest time between requests for a rollout. It matters only if the server does not hold them.
const STAGES_INTERVAL: Duration = Duration::from_millis(250);
/// How long failures must persist before they end a wait. Machines retry twice in this time.
const FAILURE_GRACE: Duration = Duration::from_secs(4);

/// A time limit shared by several requests. Without a limit, each request is sent once.
#[derive(Debug)]
pub struct Wait {
    /// It retries until the wait is over.
    pub(crate) client: Client,
    pub(crate) terms: Terms,
    absentees: Absentees,
    board: Board,
}

/// The state of one file during a wait.
#[derive(Debug, Clone, Default)]
pub struct Subject {
    /// With a rollout that has not been promoted, it describes the candidate.
    pub delivery: DeliveryOut,
    /// Whether the counts and machines of `delivery` are unknown or out of date.
    pub is_stale: bool,
    /// The machines that have failed the version below a rollout.
    pub(crate) down: Vec<DeliveryMachine>,
    /// The rollout that publishing the version again has ended, while machines may still run its candidate.
    withdrawn: Option<StagesOut>,
}

impl From<DeliveryOut> for Subject {
    fn from(delivery: DeliveryOut) -> Self {
        Self { delivery, ..Self::default() }
    }
}

impl Subject {
    pub fn published(file: &FileOut, stages: Option<StagesOut>) -> Self {
        let delivery = DeliveryOut {
            id: file.id.clone(),
            filename: file.filename.clone(),
            owner_id: file.owner_id.clone(),
            version: file.version,
            size_bytes: file.size_bytes,
            stages,
            ..DeliveryOut::default()
        };
        Self { is_stale: true, ..delivery.into() }
    }

    /// Returns the rollout, unless it has been promoted.
    pub fn unpromoted(&self) -> Option<&StagesOut> {
        self.delivery.stages.as_ref().filter(|stages| stages.state != StagesState::Promoted)
    }
}

impl Wait {
    pub fn start(client: &Client, terms: Terms) -> Self {
        let client = client.waiting_for(terms.limit.unwrap_or_default());
        Self { client, terms, absentees: Absentees::default(), board: Board::visible() }
    }

    /// # Errors
    /// Returns why `subject` is no success so far.
    pub fn verdict(&self, subject: &Subject) -> Result<(), Verdict> {
        self.terms.verdict(&subject.delivery)?;
        if subject.is_stale || subject.withdrawn.is_some() { Err(self.terms.unfinished()) } else { Ok(()) }
    }

    /// Returns the subject of a publication.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn published(
        &self,
        PublishOut { file, changed, stages, .. }: &PublishOut,
    ) -> Result<Subject, ClientError> {
        let mut subject = Subject::published(file, stages.clone());
        if !changed && stages.is_none() {
            let ended = self.client.stages(&file.id).await?;
            subject.withdrawn = ended.filter(|it| it.state == StagesState::Superseded && !has_reverted(it));
        }
        Ok(subject)
    }

    /// Updates `subject` until it is decided or the time is up, and shows its progress. It stays on the version that it
    /// started with, or that the candidate becomes.
    ///
    /// # Errors
    /// Fails if a request is rejected, the file is deleted, or the server is unavailable when the wait ends.
    pub async fn follow(&self, subject: &mut Subject) -> Result<(), ClientError> {
        self.follow_on(&self.board, subject).await
    }

    pub(crate) async fn follow_quietly(&self, subject: &mut Subject) -> Result<(), ClientError> {
        self.follow_on(&Board::default(), subject).await
    }

    async fn follow_on(&self, board: &Board, subject: &mut Subject) -> Result<(), ClientError> {
        self.report_absentees(subject).await;

        let DeliveryOut { id, filename, owner_id, version, stages, .. } = &mut subject.delivery;
        if let Some(stages) = stages {
            subject.is_stale = true;
            let _shown = board.open();
            let mut lull_ends = None;
            let next = |stages: &StagesOut| {
                if stages.settled {
                    return Break(());
                }

                let is_lull = stages.state == StagesState::Running && stages.trying.is_empty();
                lull_ends = is_lull.then(|| lull_ends.unwrap_or_else(|| Instant::now() + LULL));
                let remaining = lull_ends.map(|end| end.duration_since(Instant::now())).filter(|it| !it.is_zero());
                if let Some(line) = rollout::activity(owner_id, filename, stages) {
                    let changing = stages.changing.clone();
                    let frame = Frame { line, done: stages.healthy as u64, total: stages.machines as u64, changing };
                    board.show(frame, remaining.is_none());
                }
                Continue(remaining.unwrap_or(MAX_POLL))
            };
            self.follow_stages((id, filename), stages, next).await?;
            if stages.state != StagesState::Promoted {
                // The verdict does not depend on the machines.
                drop(self.fetch_candidate(subject).await);
                return Ok(());
            }
            *version = stages.version;
        }

        if let Some(stages) = &mut subject.withdrawn {
            warn!("ended the staged rollout; waiting for its machines to return to {}", stages.revert_targets());
            // Offline machines do not count against `--min`.
            let is_lenient = self.terms.min.is_some();
            let is_over = |it: &StagesOut| {
                has_reverted(it) || (it.settled && (is_lenient || it.halted.is_some() || it.blocked.is_some()))
            };
            let next = |it: &StagesOut| if is_over(it) { Break(()) } else { Continue(MAX_POLL) };
            self.follow_stages((id, filename), stages, next).await?;
            if is_over(stages) {
                subject.withdrawn = None;
            } else if let Some(line) = rollout::activity(owner_id, filename, stages) {
                let status = Hint::for_name("status", owner_id, filename).options("--wait");
                warn!("{line}; to keep waiting, run {status}");
            }
        }
        self.follow_delivery(board, subject).await
    }

    /// Waits for another member of a set that has been published, within the same limit. It may have another owner.
    ///
    /// # Errors
    /// See [`Self::follow`].
    pub async fn follow_companion(&self, PublishOut { file, stages, .. }: &PublishOut) -> Result<Subject, ClientError> {
        let client = self.client.acting_for(file.owner_id.parse().ok());
        let wait = Self { client, ..Self::start(&self.client, self.terms) };
        let mut subject = Subject::published(file, stages.clone());
        wait.follow(&mut subject).await?;
        Ok(subject)
    }

    /// Reports the absent machines before a long poll or a rollout, whose version will wait for them after the promotion.
    async fn report_absentees(&self, Subject { delivery, .. }: &Subject) {
        let version = match &delivery.stages {
            Some(stages) if stages.is_open() => stages.version,
            // A listing has only the counts.
            None if delivery.machines.is_empty() && self.terms.quorum().needs_offline(&delivery.counts) => {
                delivery.version
            }
            Some(_) | None => return,
        };
        let query = RolloutQuery { version: Some(version), wait: None, accept_legacy: self.terms.accept_legacy };
        // The wait itself deals with an unavailable server.
        if !self.is_over()
            && let Ok(delivery) = self.client.once().delivery(&delivery.id, query).await
            && self.terms.quorum().needs_offline(&delivery.counts)
        {
            self.absentees.report(&delivery);
        }
    }

    /// `next` ends the wait, or limits the next poll.
    async fn follow_stages(
        &self,
        (id, name): (&str, &str),
        stages: &mut StagesOut,
        mut next: impl FnMut(&StagesOut) -> ControlFlow<(), Duration>,
    ) -> Result<(), ClientError> {
        let mut known = None;
        let mut earliest = Instant::now();
        while !self.is_over()
            && let Continue(limit) = next(stages)
        {
            sleep_until(earliest).await;
            let began = Instant::now();
            let polled = self.client.poll_stages(id, known.as_ref(), limit).await?;
            let is_first_tag = known.is_none() && matches!(polled, Polled::Changed(_, Some(_)));
            earliest = if is_first_tag { began } else { began + STAGES_INTERVAL };
            match polled {
                Polled::Unchanged => {}
                Polled::Missing => return Err(ClientError::Deleted(name.to_owned())),
                Polled::Changed(latest, tag) => {
                    *stages = self.interpret(id, stages, &latest).await?;
                    known = tag;
                }
            }
        }
        Ok(())
    }

    /// The server keeps only the latest rollout. If that is another one, the history shows how this one ended.
    async fn interpret(&self, id: &str, own: &StagesOut, latest: &StagesOut) -> Result<StagesOut, ClientError> {
        if latest.started_at == own.started_at {
            return Ok(latest.clone());
        }
        let versions = self.client.versions(id, usize::MAX).await?;
        let ended = versions.iter().flat_map(|version| &version.aborted).find(|it| it.started_at == own.started_at);
        let reason = ended.and_then(|ended| ended.reason.clone());
        let next = versions.iter().rfind(|version| version.file.version >= own.version);
        let state = if reason.is_some() {
            StagesState::Aborted
        } else if ended.is_none() && next.is_some_and(|next| next.file.content_hash == own.content_hash) {
            StagesState::Promoted
        } else {
            StagesState::Superseded
        };
        Ok(StagesOut { state, reason, settled: true, reverting: Vec::new(), ..own.clone() })
    }

    /// Fetches every machine's progress with the candidate, and the failures of the version below it.
    async fn fetch_candidate(&self, subject: &mut Subject) -> Result<(), ClientError> {
        let DeliveryOut { id, stages: Some(stages), .. } = &subject.delivery else { return Ok(()) };
        let client = self.client.once();
        let fetch = |version| client.delivery(id, RolloutQuery { version: Some(version), ..RolloutQuery::default() });
        if stages.state != StagesState::Superseded {
            subject.down = fetch(stages.base_version).await?.machines;
            let runs_candidate = |it: &DeliveryMachine| stages.is_open() && it.current_version == Some(stages.version);
            subject.down.retain(|machine| machine.state == RolloutState::Failed && !runs_candidate(machine));
        }
        subject.delivery = DeliveryOut { stages: Some(stages.clone()), ..fetch(stages.version).await? };
        subject.is_stale = false;
        Ok(())
    }

    async fn follow_delivery(
        &self,
        board: &Board,
        Subject { delivery, is_stale, .. }: &mut Subject,
    ) -> Result<(), ClientError> {
        let is_watched = self.terms.has_published || board.is_in_place();
        if *is_stale {
            *delivery = self.poll(delivery, is_watched).await?;
            *is_stale = false;
            if !delivery.superseded
                && let Some(shortfall) = self.terms.shortfall(&delivery.counts)
            {
                warn!("{shortfall}; waiting for more to join");
            }
        }

        let _shown = board.open();
        let mut stoppages = Stoppages::new();
        let mut line_due = Instant::now() + LINE_INTERVAL;
        let mut reported = BTreeSet::new();
        let mut blocked_since = None;
        let mut earliest = Instant::now();
        while self.terms.verdict(delivery).is_err() && !delivery.superseded && !self.is_over() {
            let counts = &delivery.counts;
            debug!("waiting for {:?} v{}: {counts}", delivery.filename, delivery.version);
            let blocked = delivery.machines.iter().filter_map(|it| it.wait.as_ref()).filter(|it| it.is_blocked()).max();
            let stoppages = stoppages.look(&self.client.once(), delivery).await;
            progress::suspend(|| {
                if self.terms.quorum().needs_offline(counts) {
                    self.absentees.report(delivery);
                }
                if let Some(wait) = blocked.filter(|wait| reported.insert((*wait).clone())) {
                    warn!("{}", crate::report::describe_wait(wait, Waiter::Release));
                }
                for text in &stoppages {
                    warn!("{text}");
                }
            });

            let is_due = is_watched && Instant::now() >= line_due;
            if is_due {
                line_due = Instant::now() + LINE_INTERVAL;
            }
            board.show(frame_of(delivery), is_due);

            // Machines in progress still get their result into the report. Those that get no turn are pending.
            let is_blocked = self.terms.has_published && self.terms.quorum().is_blocked(counts) && counts.fetching == 0;
            blocked_since = is_blocked.then(|| blocked_since.unwrap_or_else(Instant::now));
            if blocked_since.is_some_and(|since| since.elapsed() >= FAILURE_GRACE) {
                break;
            }
            // A server that is shutting down ends polls early.
            sleep_until(earliest).await;
            earliest = Instant::now() + POLL_INTERVAL.min(self.remaining());
            *delivery = self.poll(delivery, is_watched).await?;
        }
        Ok(())
    }

    async fn poll(&self, last: &DeliveryOut, is_watched: bool) -> Result<DeliveryOut, ClientError> {
        let wait = Some(if is_watched { PROGRESS_POLL } else { MAX_POLL });
        let query = RolloutQuery { version: Some(last.version), wait, accept_legacy: self.terms.accept_legacy };
        let missing = match self.client.delivery(&last.id, query).await {
            Err(error) if error.is_not_found() => error,
            result => return Ok(DeliveryOut { stages: last.stages.clone(), ..result? }),
        };
        // Either a newer upload pruned this version, or the whole file is gone.
        match self.client.delivery(&last.id, RolloutQuery::default()).await {
            Ok(latest) if latest.version > last.version => Ok(DeliveryOut { superseded: true, ..last.clone() }),
            Ok(_) => Err(missing),
            Err(error) if error.is_not_found() => Err(ClientError::Deleted(last.filename.clone())),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.remaining().is_zero()
    }

    fn remaining(&self) -> Duration {
        self.client.remaining()
    }
}

fn has_reverted(stages: &StagesOut) -> bool {
    stages.settled && stages.reverting.is_empty()
}

fn frame_of(delivery: &DeliveryOut) -> Frame {
    let changing = |machine: &DeliveryMachine| {
        let activity = &machine.facts.as_ref()?.activity;
        activity.is_changing().then(|| Changing { name: machine.name.clone(), activity: activity.clone() })
    };
    Frame {
        line: format!("waiting: {}", delivery.summary()),
        done: delivery.counts.done.into(),
        total: delivery.counts.expected.into(),
        changing: delivery.machines.iter().filter_map(changing).collect(),
    }
}
