//! Announces available chunks to interested peers: the current set immediately, then new chunks at most every
//! [`HAVE_EVERY_MS`] per blob.

use std::collections::BTreeMap;
use std::time::Duration;

use shared::content::io::SourceId;
use shared::ids::ManifestHash;
use shared::wire::content::{ContentMessage, HAVE_EVERY_MS, Held, MAX_INTERESTS, MAX_RUNS, Run};
use tokio::time::Instant;

use crate::transfer::local_blob::LocalBlob;

/// Tracks which chunks have been announced on each connection.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// Per connection and blob, the number of received chunks already announced.
    interested: BTreeMap<SourceId, BTreeMap<ManifestHash, usize>>,
    downloads: BTreeMap<ManifestHash, ReceivedChunks>,
}

/// The received chunks of one download, in arrival order.
#[derive(Debug, Default)]
struct ReceivedChunks {
    chunks: Vec<u32>,
    /// Time of the next announcement, if there are new chunks.
    due: Option<Instant>,
    announced_at: Option<Instant>,
}

impl Announcer {
    /// Subscribes a connection to a blob's announcements. Returns `false` if it exceeds [`MAX_INTERESTS`].
    pub(super) fn subscribe(&mut self, source: SourceId, manifest: ManifestHash) -> bool {
        let announced = self.downloads.get(&manifest).map_or(0, |download| download.chunks.len());
        let interests = self.interested.entry(source).or_default();
        interests.insert(manifest, announced);
        interests.len() <= MAX_INTERESTS
    }

    pub(super) fn unsubscribe(&mut self, source: SourceId, manifest: ManifestHash) {
        if let Some(interests) = self.interested.get_mut(&source) {
            interests.remove(&manifest);
        }
    }

    pub(super) fn closed(&mut self, source: SourceId) {
        self.interested.remove(&source);
    }

    pub(super) fn is_interested(&self, source: SourceId) -> bool {
        self.interested.get(&source).is_some_and(|interests| !interests.is_empty())
    }

    pub(super) fn is_subscribed(&self, source: SourceId, manifest: ManifestHash) -> bool {
        self.interested.get(&source).is_some_and(|interests| interests.contains_key(&manifest))
    }

    pub(super) fn has_subscribers(&self, manifest: ManifestHash) -> bool {
        self.interested.values().any(|interests| interests.contains_key(&manifest))
    }

    /// Records received chunks and schedules their announcement.
    pub(super) fn add_chunks(&mut self, manifest: ManifestHash, run: Run, now: Instant) {
        let download = self.downloads.entry(manifest).or_default();
        download.chunks.extend(run.first..run.end());
        let soonest =
            download.announced_at.map_or(now, |announced_at| announced_at + Duration::from_millis(HAVE_EVERY_MS));
        download.due.get_or_insert(soonest.max(now));
    }

    /// Stops announcing a blob and returns its former subscribers.
    pub(super) fn finish(&mut self, manifest: ManifestHash) -> Vec<SourceId> {
        self.downloads.remove(&manifest);
        let interested = self.interested.iter_mut();
        interested.filter_map(|(source, interests)| interests.remove(&manifest).map(|_announced| *source)).collect()
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.downloads.values().filter_map(|download| download.due).min()
    }

    pub(super) fn due(&mut self, now: Instant) -> Vec<(SourceId, ContentMessage)> {
        let mut messages = Vec::new();
        for (manifest, download) in &mut self.downloads {
            if download.due.take_if(|due| *due <= now).is_none() {
                continue;
            }
            download.announced_at = Some(now);
            for (source, interests) in &mut self.interested {
                let Some(announced) = interests.get_mut(manifest) else { continue };
                let new_chunks = download.chunks.get(*announced..).unwrap_or_default();
                *announced = download.chunks.len();
                messages.extend(have(*manifest, &runs_of(new_chunks)).into_iter().map(|message| (*source, message)));
            }
        }
        messages
    }
}

/// Builds the `Have` messages that list all servable chunks of a blob. The list is empty for an unknown blob.
pub(super) fn initial_announcement(manifest: ManifestHash, blob: Option<&LocalBlob>) -> Vec<ContentMessage> {
    match blob.map(LocalBlob::servable_runs) {
        Some(None) => vec![ContentMessage::Have { manifest, held: Held::All }],
        Some(Some(runs)) => {
            let mut messages = have(manifest, &runs);
            // A message with fewer than `MAX_RUNS` runs terminates the list.
            if runs.len() % MAX_RUNS == 0 {
                messages.push(ContentMessage::Have { manifest, held: Held::Runs(Vec::new()) });
            }
            messages
        }
        None => vec![ContentMessage::Have { manifest, held: Held::Runs(Vec::new()) }],
    }
}

fn have(manifest: ManifestHash, runs: &[Run]) -> Vec<ContentMessage> {
    let messages = runs.chunks(MAX_RUNS).map(|runs| ContentMessage::Have { manifest, held: Held::Runs(runs.to_vec()) });
    messages.collect()
}

/// Merges unordered chunk indices into contiguous runs.
fn runs_of(chunks: &[u32]) -> Vec<Run> {
    let mut chunks = chunks.to_vec();
    chunks.sort_unstable();
    chunks.dedup();
    let mut runs: Vec<Run> = Vec::new();
    for chunk in chunks {
        match runs.last_mut().filter(|run| run.end() == chunk) {
            Some(run) => run.count += 1,
            None => runs.push(Run { first: chunk, count: 1 }),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: ManifestHash = ManifestHash([1; 32]);

    fn run(first: u32, count: u32) -> Run {
        Run { first, count }
    }

    fn announcements(announcer: &mut Announcer, now: Instant) -> Vec<(u64, Vec<Run>)> {
        let runs = |message| match message {
            ContentMessage::Have { held: Held::Runs(runs), .. } => runs,
            other => panic!("{other:?}"),
        };
        announcer.due(now).into_iter().map(|(source, message)| (source.0, runs(message))).collect()
    }

    #[tokio::test]
    async fn chunks_are_announced_once_and_rate_limited() {
        let (mut announcer, now) = (Announcer::default(), Instant::now());
        announcer.add_chunks(NAME, run(0, 2), now);
        assert!(announcer.subscribe(SourceId(1), NAME), "the first subscription is accepted");
        assert_eq!(announcements(&mut announcer, now), []);
        announcer.add_chunks(NAME, run(5, 1), now);
        announcer.add_chunks(NAME, run(4, 1), now);
        assert_eq!(announcements(&mut announcer, now), []);
        let later = now + Duration::from_millis(HAVE_EVERY_MS);
        assert_eq!(announcer.next_due(), Some(later));
        assert_eq!(announcements(&mut announcer, later), [(1, vec![run(4, 2)])]);
        assert_eq!((announcer.next_due(), announcer.finish(NAME)), (None, vec![SourceId(1)]));
        assert!(!announcer.is_interested(SourceId(1)));
    }

    #[tokio::test]
    async fn subscriptions_are_limited() {
        let mut announcer = Announcer::default();
        let name = |number: usize| ManifestHash(*blake3::hash(&number.to_be_bytes()).as_bytes());
        assert!((0..MAX_INTERESTS).all(|number| announcer.subscribe(SourceId(1), name(number))));
        assert!(!announcer.subscribe(SourceId(1), name(MAX_INTERESTS)));
    }
}
