//! A peer's progress with the newest version of one file.

use shared::format::truncated;
use shared::ids::{FileId, PeerId};
use shared::wire::status::{Arrival, FileReport, MAX_TEXT_BYTES, Phase, Progress, Revision};
use tokio::time::Instant;

/// The result of a step. `None` while it is outstanding.
type Outcome = Option<Result<(), Box<str>>>;

#[derive(Debug)]
pub(super) struct FileStatus {
    pub(super) revision: Revision,
    /// The tracker's change number of the last modification.
    pub(super) changed: u64,
    download: Download,
    /// The export and its hook.
    export: Outcome,
    deployment: Outcome,
    /// `None` for a version known at startup.
    arrival: Option<Box<(Instant, Arrival)>>,
}

#[derive(Debug)]
pub(super) enum Download {
    /// The peer's filter excludes the file.
    Skipped,
    Queued,
    Active(Box<Activity>),
    /// Complete and verified, but not yet synced to disk.
    Verified,
    /// Durable, or there is nothing to download.
    Finished,
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    progress: Option<Progress>,
    /// The time and byte count of the first progress report since the download started or resumed.
    first: Option<(Instant, u64)>,
    /// Why the download has stopped.
    error: Option<String>,
    has_failed: bool,
}

impl FileStatus {
    pub(super) fn new(revision: Revision, download: Download, needs_export: bool, needs_deployment: bool) -> Self {
        let [export, deployment] = [needs_export, needs_deployment].map(|is_needed| (!is_needed).then_some(Ok(())));
        Self { revision, changed: 0, download, export, deployment, arrival: None }
    }

    pub(super) fn arrived(&mut self, from: Option<PeerId>, hops: Option<u16>) {
        self.arrival = Some(Box::new((Instant::now(), Arrival { from, hops, ..Arrival::default() })));
        self.record_times(false);
    }

    pub(super) fn phase(&self) -> Phase {
        match (&self.download, self.outcome()) {
            (Download::Skipped, _) => Phase::Skipped,
            (Download::Active(activity), _) if activity.has_failed => Phase::DownloadFailed,
            (Download::Queued | Download::Active(_), _) => Phase::Announced,
            (Download::Verified, _) | (Download::Finished, None) => Phase::Stored,
            (Download::Finished, Some(Ok(()))) => Phase::Done,
            (Download::Finished, Some(Err(_))) => Phase::ExportFailed,
        }
    }

    /// Combines the export and the deployment. A failure of either takes precedence.
    fn outcome(&self) -> Option<&Result<(), Box<str>>> {
        match (&self.export, &self.deployment) {
            (outcome @ Some(Err(_)), _) | (_, outcome @ (Some(Err(_)) | None)) | (outcome, Some(Ok(()))) => {
                outcome.as_ref()
            }
        }
    }

    /// Records progress with its average rate. Chunks complete in bursts, so the momentary rate is misleading.
    pub(super) fn progressed(&mut self, mut progress: Progress) {
        let first = self.activity().and_then(|activity| activity.first);
        if let Some((at, bytes)) = first {
            let elapsed_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX).max(1);
            progress.bytes_per_second = progress.held_bytes.saturating_sub(bytes).saturating_mul(1000) / elapsed_ms;
        }
        let first = first.or(Some((Instant::now(), progress.held_bytes)));
        self.download = Download::Active(Box::new(Activity { progress: Some(progress), first, ..Activity::default() }));
    }

    pub(super) fn interrupted(&mut self, reason: &str, has_failed: bool) {
        let held_bytes = self.activity().and_then(|activity| activity.progress.as_ref()).map(|last| last.held_bytes);
        let progress = held_bytes.map(|held_bytes| Progress { held_bytes, bytes_per_second: 0, sources: Vec::new() });
        let error = Some(truncated(reason, MAX_TEXT_BYTES).to_owned());
        self.download = Download::Active(Box::new(Activity { progress, first: None, error, has_failed }));
    }

    pub(super) fn downloaded(&mut self, is_durable: bool) {
        self.download = if is_durable { Download::Finished } else { Download::Verified };
        self.record_times(true);
    }

    pub(super) fn exported(&mut self, result: Result<(), &str>) {
        self.export = Some(result.map_err(|reason| truncated(reason, MAX_TEXT_BYTES).into()));
        self.record_times(false);
    }

    pub(super) fn deployed(&mut self, result: Result<(), &str>) {
        self.deployment = Some(result.map_err(|reason| truncated(reason, MAX_TEXT_BYTES).into()));
        self.record_times(false);
    }

    pub(super) fn has_failed_deployment(&self) -> bool {
        matches!(self.deployment, Some(Err(_)))
    }

    pub(super) fn set_needs_deployment(&mut self, is_needed: bool) {
        self.deployment = (!is_needed).then_some(Ok(()));
    }

    pub(super) fn restart_deployment(&mut self) {
        self.deployment = None;
    }

    fn record_times(&mut self, is_stored: bool) {
        let is_done = self.phase() == Phase::Done;
        let Some((at, arrival)) = self.arrival.as_deref_mut() else { return };
        let elapsed_ms = u32::try_from(at.elapsed().as_millis()).unwrap_or(u32::MAX);
        arrival.stored_after_ms = arrival.stored_after_ms.or(is_stored.then_some(elapsed_ms));
        arrival.done_after_ms = arrival.done_after_ms.or(is_done.then_some(elapsed_ms));
    }

    fn activity(&self) -> Option<&Activity> {
        if let Download::Active(activity) = &self.download { Some(activity) } else { None }
    }

    /// Returns whether the report has progress or an error, which digests do not cover.
    pub(super) fn has_details(&self) -> bool {
        self.activity().is_some() || self.phase().is_failure()
    }

    pub(super) fn report(&self, file: &FileId) -> FileReport {
        let arrival = self.arrival.as_deref().map(|(at, arrival)| Arrival {
            age_ms: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
            ..*arrival
        });
        let (progress, error) = match (&self.download, self.outcome()) {
            (Download::Active(activity), _) => (activity.progress.clone(), activity.error.clone()),
            (Download::Finished, Some(Err(reason))) => (None, Some(reason.to_string())),
            _ => (None, None),
        };
        FileReport { file: file.clone(), revision: self.revision, phase: self.phase(), arrival, progress, error }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shared::ids::Version;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn download_rate_is_averaged() {
        let mut status = FileStatus::new(Revision::new(Version::FIRST, None), Download::Queued, false, false);
        for held_bytes in [100, 110, 300] {
            tokio::time::advance(Duration::from_secs(1)).await;
            status.progressed(Progress { held_bytes, bytes_per_second: 999, sources: Vec::new() });
        }
        assert_eq!(status.report(&"f".parse().unwrap()).progress.unwrap().bytes_per_second, 100);
    }
}
