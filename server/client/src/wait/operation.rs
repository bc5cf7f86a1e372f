//! The wait for an operation. The server decides its outcome, and only `--min` and `--accept-legacy` can end it earlier.

use grapevine_control::wire::operation::{Operation, OperationId, OperationState};
use grapevine_control::wire::operation_status::OperationOut;

use crate::error::ClientError;
use crate::operations;
use crate::wait::notices::Notices;
use crate::wait::verdict::{Terms, Until};
use crate::wait::{Cadence, Frame, INTERVAL, Outlook, Reading, Subject, Wait};

#[derive(Debug)]
pub struct Followed {
    pub id: OperationId,
    pub out: OperationOut,
    notices: Notices,
}

impl Wait {
    /// # Errors
    /// Fails if there is no such operation, or the request fails.
    pub async fn operation(&self, id: OperationId) -> Result<Followed, ClientError> {
        let out = self.client.operation(id, None).await?;
        Ok(Followed { id, out, notices: Notices::default() })
    }
}

impl Followed {
    /// The progress of a restart or a drain already names its obstacles.
    async fn give_notice(&mut self, own @ Wait { client, terms }: &Wait) {
        let Operation { subject: Some(subject), stage, counts, wait, .. } = &self.out.operation else { return };
        let counts = terms.counted(*counts);

        // The version will also wait for the machines that only store it, which no rollout counts.
        self.notices.report_absentees_of(own, &subject.id, subject.version, &counts).await;

        if stage.is_none() {
            if let Some(wait) = wait {
                self.notices.report_obstacle(wait);
            }
            self.notices.report_stoppages(client, &counts).await;
        }
    }

    fn frame(&self) -> Frame {
        let OperationOut { operation, changing, stages, .. } = &self.out;
        let name = operation.subject.as_ref().and_then(|it| it.name.split_once('/'));
        if let Some((stages, (owner, name))) = stages.as_ref().filter(|_| operation.stage.is_some()).zip(name) {
            return Frame::of_rollout(owner, name, stages);
        }

        let (line, cadence) = if operation.kind.is_release() {
            (format!("waiting: {}", operations::machines(operation)), Cadence::Periodic)
        } else {
            (operations::progress(operation), Cadence::Each)
        };
        Frame { line, cadence, done: operation.done.into(), total: operation.total.into(), changing: changing.clone() }
    }
}

impl Subject for Followed {
    async fn refresh(&mut self, wait: &Wait) -> Result<(), ClientError> {
        self.give_notice(wait).await;
        self.out = wait.client.operation(self.id, Some(INTERVAL)).await?;
        Ok(())
    }

    fn read(&self, terms: Terms) -> Reading {
        let operation = &self.out.operation;
        // Only a time limit says that someone means to wait for an approval.
        let awaits_operator = operation.state == OperationState::Paused && terms.until == Until::Stall;
        let is_downloading = operation.counts.fetching > 0 && operation.state == OperationState::Running;
        Reading {
            verdict: terms.verdict_of_operation(operation),
            outlook: if self.out.is_settled() || awaits_operator { Outlook::Hopeless } else { Outlook::Open },
            frame: self.frame(),
            downloading_bytes: operation.artifacts().filter(|_| is_downloading).map(|it| it.size_bytes).sum(),
        }
    }
}
