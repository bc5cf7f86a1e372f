//! Selects the version to deploy for each name: the latest version of the oldest file that has the name.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_base::names::QualifiedName;
use shared::gossip::trust::{Publisher, Trust};
use shared::ids::{ContentHash, FileId, Version};
use shared::rollout::participant::Participant;
use shared::wire::deployment::Release;
use shared::wire::signed::SignedUpdate;
use shared::wire::status::Revision;
use shared::wire::trial::{self, Progress, RolloutEnd, RolloutId, TrialReport};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

use crate::deploy::offer::{Offer, Progresses};

#[derive(Debug)]
pub(super) struct Candidates {
    pub(super) trust: Trust,
    /// The name of each deployment. Several may have the same one.
    deployments: Vec<QualifiedName>,
    names: BTreeMap<QualifiedName, Named>,
    /// The name under which each candidate is listed.
    files: HashMap<FileId, QualifiedName>,
    /// Whether the machine may read each confidential file.
    pub(super) confidential: HashMap<FileId, bool>,
}

#[derive(Debug, Default)]
struct Named {
    /// The live files that have the name. IDs sort by age.
    files: BTreeMap<FileId, Candidate>,
    /// The latest result of each deployment of the name.
    outcomes: BTreeMap<usize, Option<Outcome>>,
    /// How often the name was pushed again without a change.
    pushes: u64,
    offer: Offer,
    progresses: Progresses,
    /// Wakes the workers of the name.
    changed: watch::Sender<()>,
}

impl Named {
    /// Applies a server's message about a rollout of `file`.
    fn receive(&mut self, file: FileId, apply: impl FnOnce(&mut Participant)) {
        let before = self.offer.participant.rollout();
        apply(&mut self.offer.participant);
        if self.offer.participant.rollout() != before {
            self.offer.file = Some(file);
        }
        self.changed.send_replace(());
    }
}

type Outcome = (Arc<FileUpdate>, Result<(), String>);

#[derive(Debug)]
struct Candidate {
    update: Arc<FileUpdate>,
    publisher: Publisher,
    /// Set once the content is stored.
    blob_dir: Option<Arc<Path>>,
}

/// A trusted version whose content is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Goal {
    pub(super) update: Arc<FileUpdate>,
    pub(super) content: ContentHash,
    pub(super) publisher: Publisher,
    pub(super) blob_dir: Arc<Path>,
    pub(super) is_confidential: bool,
}

impl Goal {
    /// Records that `release` has the content of this version.
    pub(super) fn label(&self, release: Release) -> Release {
        let publisher = self.publisher.as_ref().map(|certificate| BASE64_STANDARD.encode(certificate));
        Release { file: self.update.file.clone(), version: self.update.version, publisher, ..release }
    }
}

/// The methods that apply an event wake the workers that it concerns, and return whether there are any.
impl Candidates {
    pub(super) fn new(deployments: Vec<QualifiedName>) -> Self {
        let mut names: BTreeMap<_, Named> = BTreeMap::new();
        for (index, name) in deployments.iter().enumerate() {
            names.entry(name.clone()).or_default().outcomes.insert(index, None);
        }
        Self { trust: Trust::default(), deployments, names, files: HashMap::new(), confidential: HashMap::new() }
    }

    pub(super) fn apply(&mut self, update: &Arc<FileUpdate>) -> bool {
        let former = self.files.remove(&update.file).and_then(|name| self.names.get_mut(&name));
        let was_listed = former.is_some();
        if let Some(named) = former {
            named.files.remove(&update.file);
            named.changed.send_replace(());
        }
        let Some(name) = name_of(update).filter(|_| !update.deleted) else { return was_listed };
        let Some(named) = self.names.get_mut(&name) else { return was_listed };
        let candidate = Candidate { update: Arc::clone(update), publisher: None, blob_dir: None };
        named.files.insert(update.file.clone(), candidate);
        named.changed.send_replace(());
        self.files.insert(update.file.clone(), name);
        true
    }

    pub(super) fn signed(&mut self, SignedUpdate { update, signature }: &SignedUpdate) -> bool {
        self.modify(update, |candidate| candidate.publisher = Some(Arc::clone(&signature.certificate)))
    }

    pub(super) fn stored(&mut self, update: &FileUpdate, blob_dir: &Arc<Path>) -> bool {
        self.modify(update, |candidate| candidate.blob_dir = Some(Arc::clone(blob_dir)))
    }

    pub(super) fn set_trust(&mut self, trust: Trust) -> bool {
        self.trust = trust;
        self.names.values().for_each(|named| named.changed.send_replace(()));
        true
    }

    /// Makes the deployments of a version try again, if it is their goal. Returns the version in that case.
    pub(super) fn retry(&mut self, file: &FileId, revision: Revision) -> Option<Arc<FileUpdate>> {
        let Goal { update, content, is_confidential, .. } = self.goal(self.deployments_of(file).next()?)?;
        let is_goal = update.file == *file
            && Revision::new(update.version, Some(content).filter(|_| !is_confidential)) == revision;
        let named = self.names.get_mut(self.files.get(file).filter(|_| is_goal)?)?;
        named.pushes += 1;
        named.outcomes.values_mut().for_each(|outcome| *outcome = None);
        named.changed.send_replace(());
        Some(update)
    }

    pub(super) fn receive_offer(&mut self, offer: trial::Offer, now_ms: u64) {
        if let Some(named) = name_of(&offer.candidate.update).and_then(|name| self.names.get_mut(&name)) {
            named.receive(offer.candidate.update.file.clone(), |participant| participant.receive_offer(offer, now_ms));
        }
    }

    pub(super) fn receive_end(&mut self, end: &RolloutEnd) {
        // The catalogue does not have a deleted file, and after a restart there may be no offer.
        let name = self.files.get(&end.file);
        let is_meant =
            |(key, named): &(&_, &mut Named)| named.offer.file.as_ref() == Some(&end.file) || name == Some(*key);
        if let Some((_, named)) = self.names.iter_mut().find(is_meant) {
            named.receive(end.file.clone(), |participant| participant.receive_end(end));
        }
    }

    /// Records the download of a candidate's content.
    pub(super) fn downloaded(&mut self, candidate: &FileUpdate, blob_dir: Result<Arc<Path>, String>) {
        let named = name_of(candidate).and_then(|name| self.names.get_mut(&name));
        if let Some(named) = named.filter(|named| named.offer.wanted.as_deref() == Some(candidate)) {
            named.offer.blob_dir = Some(blob_dir);
            named.changed.send_replace(());
        }
    }

    /// Records a deployment's progress, or with `confirmed_attempt`, that it is past its deadline for good.
    pub(super) fn set_progress(
        &mut self,
        index: usize,
        (file, rollout): (&FileId, RolloutId),
        progress: Progress,
        confirmed_attempt: Option<u32>,
    ) {
        let Some(named) = self.deployments.get(index).and_then(|name| self.names.get_mut(name)) else { return };
        named.offer.participant.recall(rollout);
        if let Some(attempt) = confirmed_attempt {
            named.offer.participant.resume(rollout, attempt);
        }
        if named.offer.participant.rollout() == rollout {
            named.offer.file = Some(file.clone());
        }
        named.progresses.0.insert(index, (rollout, progress));
    }

    /// Returns the reports about all rollouts, and the candidates that are wanted.
    pub(super) fn trials(&mut self) -> (Vec<TrialReport>, Vec<Arc<FileUpdate>>) {
        let mut reports = Vec::new();
        let mut wanted = Vec::new();
        for Named { files, outcomes, offer, progresses, .. } in self.names.values_mut() {
            let Some(file) = &offer.file else { continue };
            let known = files.get(file).filter(|_| self.confidential.get(file) != Some(&false));
            offer.refresh_wanted(known.map(|known| (&*known.update, known.blob_dir.is_some())));
            wanted.extend(offer.wanted.clone());
            reports.extend(offer.report(progresses, outcomes.keys().copied()));
        }
        (reports, wanted)
    }

    pub(super) fn offer(&self, index: usize) -> Offer {
        self.named(index).map(|named| named.offer.clone()).unwrap_or_default()
    }

    /// Returns the version in the catalogue, whether or not it is stored.
    pub(super) fn version_of(&self, file: &FileId) -> Option<Version> {
        Some(self.names.get(self.files.get(file)?)?.files.get(file)?.update.version)
    }

    pub(super) fn subscribe(&self, index: usize) -> watch::Receiver<()> {
        self.named(index).map_or_else(|| watch::channel(()).1, |named| named.changed.subscribe())
    }

    pub(super) fn wake(&self, index: usize) {
        self.named(index).inspect(|named| named.changed.send_replace(()));
    }

    pub(super) fn pushes(&self, index: usize) -> u64 {
        self.named(index).map_or(0, |named| named.pushes)
    }

    /// Returns `None` if the deployment must stay as it is.
    pub(super) fn goal(&self, index: usize) -> Option<Goal> {
        let Candidate { update, publisher, blob_dir } = self.counting(self.named(index)?).next()?;
        let goal = Goal {
            update: Arc::clone(update),
            content: update.content?,
            publisher: publisher.clone(),
            blob_dir: blob_dir.clone()?,
            is_confidential: self.confidential.contains_key(&update.file),
        };
        self.trust.accepts(publisher).then_some(goal)
    }

    /// Returns the files that lost a deployment's name to an older file, each with that file.
    pub(super) fn shadowed(&self, index: usize) -> impl Iterator<Item = (&Arc<FileUpdate>, &FileId)> {
        let candidates = self.named(index).into_iter().flat_map(|named| self.counting(named));
        let mut files = candidates.map(|candidate| &candidate.update);
        let oldest = files.next().map(|update| &update.file);
        files.filter_map(move |update| Some((update, oldest?)))
    }

    pub(super) fn deployments_of(&self, file: &FileId) -> impl Iterator<Item = usize> {
        let named = self.files.get(file).and_then(|name| self.names.get(name));
        named.into_iter().flat_map(|named| named.outcomes.keys().copied())
    }

    pub(super) fn deployments_named(&self, update: &FileUpdate) -> Vec<usize> {
        let named = name_of(update).and_then(|name| self.names.get(&name));
        named.into_iter().flat_map(|named| named.outcomes.keys().copied()).collect()
    }

    pub(super) fn unknown_names(&self) -> impl Iterator<Item = QualifiedName> {
        self.names.iter().filter(|(_, named)| self.counting(named).next().is_none()).map(|(name, _)| name.clone())
    }

    /// Unlike [`Self::unknown_names`], omits a name whose new version still awaits its signature.
    pub(super) fn unlisted_names(&self) -> impl Iterator<Item = QualifiedName> {
        self.names.iter().filter(|(_, named)| named.files.is_empty()).map(|(name, _)| name.clone())
    }

    /// Records a deployment's result. Returns the result of all deployments of that name, once it is known.
    pub(super) fn finish(
        &mut self,
        index: usize,
        update: &Arc<FileUpdate>,
        result: Result<(), String>,
    ) -> Option<Result<(), String>> {
        let outcomes = &mut self.names.get_mut(self.deployments.get(index)?)?.outcomes;
        outcomes.insert(index, Some((Arc::clone(update), result)));
        let results: Vec<_> = outcomes
            .values()
            .map(|outcome| outcome.as_ref().filter(|(finished, _)| finished == update).map(|(_, result)| result))
            .collect();
        let failure = results.iter().flatten().find(|result| result.is_err()).map(|result| (*result).clone());
        failure.or_else(|| results.iter().all(Option::is_some).then_some(Ok(())))
    }

    fn named(&self, index: usize) -> Option<&Named> {
        self.names.get(self.deployments.get(index)?)
    }

    /// Omits unsigned files where signatures are required, so that a forged record cannot block a name. A file that
    /// is waiting to be signed again keeps its place.
    fn counting<'a>(&'a self, named: &'a Named) -> impl Iterator<Item = &'a Candidate> {
        named.files.values().filter(|candidate| candidate.publisher.is_some() || self.trust.accepts(&None))
    }

    fn modify(&mut self, update: &FileUpdate, change: impl FnOnce(&mut Candidate)) -> bool {
        let Some(named) = self.files.get(&update.file).and_then(|name| self.names.get_mut(name)) else { return false };
        let current = named.files.get_mut(&update.file).filter(|candidate| *candidate.update == *update);
        let Some(candidate) = current else { return false };
        change(candidate);
        named.changed.send_replace(());
        true
    }
}

fn name_of(update: &FileUpdate) -> Option<QualifiedName> {
    Some(QualifiedName { owner: update.owner.clone()?, name: update.name.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use shared::gossip::close_reason::Refusal;
    use shared::gossip::signatures::Verifier;
    use shared::hybrid_clock::Stamp;
    use shared::ids::{PeerId, Version};
    use shared::wire::signed::Signature;

    use super::*;

    fn candidates(deployments: usize) -> Candidates {
        Candidates::new(vec!["ci/app".parse().unwrap(); deployments])
    }

    fn store(candidates: &mut Candidates, file: &str, name: &str) -> Arc<FileUpdate> {
        let bare = FileUpdate::injected(file.parse().unwrap(), Version(1), Stamp(1), PeerId([1; 32]));
        let owner = "ci".parse().ok();
        let content = Some(ContentHash([1; 32]));
        let update = Arc::new(FileUpdate { name: name.to_owned(), owner, content, ..bare });
        candidates.apply(&update);
        candidates.stored(&update, &Path::new("blobs").into());
        update
    }

    fn goal(candidates: &Candidates) -> Option<String> {
        candidates.goal(0).map(|goal| goal.update.file.to_string())
    }

    #[test]
    fn oldest_file_has_the_name_until_it_is_renamed() {
        let mut candidates = candidates(1);
        for file in ["b", "a", "c"] {
            store(&mut candidates, file, "app");
        }
        assert_eq!((goal(&candidates).as_deref(), candidates.shadowed(0).count()), (Some("a"), 2));
        store(&mut candidates, "a", "other");
        assert_eq!((goal(&candidates).as_deref(), candidates.shadowed(0).count()), (Some("b"), 1));
    }

    /// Trusts only the certificate `[1]`.
    #[derive(Debug)]
    struct TrustsOne;

    impl Verifier for TrustsOne {
        fn check_publisher(&self, certificate: &[u8]) -> Result<(), Refusal> {
            if certificate == [1] { Ok(()) } else { Err(Refusal::RevokedSigner) }
        }

        fn verify(&self, signed: &SignedUpdate) -> Result<(), Refusal> {
            self.check_publisher(&signed.signature.certificate)
        }
    }

    #[test]
    fn only_a_trusted_version_is_deployed() {
        let mut candidates = candidates(1);
        candidates.trust = Trust::new(Arc::new(TrustsOne));
        let [older, newer] = ["a", "b"].map(|file| store(&mut candidates, file, "app"));
        assert_eq!(goal(&candidates), None);
        for (update, certificate, expected) in [(&newer, 1, Some("b")), (&older, 2, None), (&older, 1, Some("a"))] {
            let signature = Signature { certificate: [certificate].into(), bytes: [].into() };
            candidates.signed(&SignedUpdate { update: Arc::clone(update), signature });
            assert_eq!(goal(&candidates).as_deref(), expected);
        }
    }

    #[test]
    fn name_is_done_when_all_its_deployments_are() {
        let mut candidates = candidates(2);
        let update = store(&mut candidates, "a", "app");
        let failure = || Err("check".to_owned());
        assert_eq!(candidates.finish(0, &update, Ok(())), None);
        assert_eq!(candidates.finish(1, &update, failure()), Some(failure()));
        assert_eq!(candidates.finish(0, &update, Ok(())), Some(failure()));
        assert_eq!(candidates.finish(1, &update, Ok(())), Some(Ok(())));
    }
}
