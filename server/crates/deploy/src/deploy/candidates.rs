//! Selects the version to deploy for each name: the latest version of the oldest file that has the name.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::names::QualifiedName;
use shared::gossip::trust::{Publisher, Trust};
use shared::ids::{ContentHash, FileId};
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;

#[derive(Debug)]
pub(super) struct Candidates {
    pub(super) trust: Trust,
    /// The name of each deployment. Several may have the same one.
    names: Vec<QualifiedName>,
    /// The latest result of each deployment.
    outcomes: Vec<Option<Outcome>>,
    /// The live files that have one of the names. IDs sort by age.
    files: BTreeMap<FileId, Candidate>,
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
}

/// The methods that apply an event return whether it concerned a deployed name.
impl Candidates {
    pub(super) fn new(names: Vec<QualifiedName>) -> Self {
        Self { trust: Trust::default(), outcomes: vec![None; names.len()], names, files: BTreeMap::new() }
    }

    pub(super) fn apply(&mut self, update: &Arc<FileUpdate>) -> bool {
        if update.deleted || !self.names.iter().any(|name| name.matches(update)) {
            return self.files.remove(&update.file).is_some();
        }
        self.files
            .insert(update.file.clone(), Candidate { update: Arc::clone(update), publisher: None, blob_dir: None });
        true
    }

    pub(super) fn signed(&mut self, SignedUpdate { update, signature }: &SignedUpdate) -> bool {
        self.current(update).map(|candidate| candidate.publisher = Some(Arc::clone(&signature.certificate))).is_some()
    }

    pub(super) fn stored(&mut self, update: &FileUpdate, blob_dir: &Arc<Path>) -> bool {
        self.current(update).map(|candidate| candidate.blob_dir = Some(Arc::clone(blob_dir))).is_some()
    }

    /// Returns `None` if the deployment must stay as it is.
    pub(super) fn goal(&self, index: usize) -> Option<Goal> {
        let Candidate { update, publisher, blob_dir } = self.with_name(self.names.get(index)?).next()?;
        let (content, blob_dir) = (update.content?, blob_dir.clone()?);
        let goal = Goal { update: Arc::clone(update), content, publisher: publisher.clone(), blob_dir };
        self.trust.accepts(publisher).then_some(goal)
    }

    /// Returns the files that lost their name to an older file, each with that file.
    pub(super) fn shadowed(&self) -> impl Iterator<Item = (&Arc<FileUpdate>, &FileId)> {
        self.names.iter().flat_map(|name| {
            let mut files = self.with_name(name).map(|candidate| &candidate.update);
            let oldest = files.next().map(|update| &update.file);
            files.filter_map(move |update| Some((update, oldest?)))
        })
    }

    pub(super) fn unknown_names(&self) -> Vec<QualifiedName> {
        self.names.iter().filter(|name| self.with_name(name).next().is_none()).cloned().collect()
    }

    /// Records a deployment's result. Returns the result of all deployments of that name, once it is known.
    pub(super) fn finish(
        &mut self,
        index: usize,
        update: &Arc<FileUpdate>,
        result: Result<(), String>,
    ) -> Option<Result<(), String>> {
        *self.outcomes.get_mut(index)? = Some((Arc::clone(update), result));
        let outcomes = self.names.iter().zip(&self.outcomes).filter(|(name, _)| name.matches(update));
        let results: Vec<_> = outcomes
            .map(|(_, outcome)| outcome.as_ref().filter(|(finished, _)| finished == update).map(|(_, result)| result))
            .collect();
        let failure = results.iter().flatten().find(|result| result.is_err()).map(|result| (*result).clone());
        failure.or_else(|| results.iter().all(Option::is_some).then_some(Ok(())))
    }

    /// Omits unsigned files where signatures are required, so that a forged record cannot block a name. A file that
    /// is waiting to be signed again keeps its place.
    fn with_name<'a>(&'a self, name: &'a QualifiedName) -> impl Iterator<Item = &'a Candidate> {
        let counts = |candidate: &Candidate| candidate.publisher.is_some() || self.trust.accepts(&None);
        self.files.values().filter(move |candidate| name.matches(&candidate.update) && counts(candidate))
    }

    fn current(&mut self, update: &FileUpdate) -> Option<&mut Candidate> {
        self.files.get_mut(&update.file).filter(|candidate| *candidate.update == *update)
    }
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
        let (owner, content) = ("ci".parse().ok(), Some(ContentHash([1; 32])));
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
        assert_eq!((goal(&candidates).as_deref(), candidates.shadowed().count()), (Some("a"), 2));
        store(&mut candidates, "a", "other");
        assert_eq!((goal(&candidates).as_deref(), candidates.shadowed().count()), (Some("b"), 1));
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
        let (update, failure) = (store(&mut candidates, "a", "app"), || Err("check".to_owned()));
        assert_eq!(candidates.finish(0, &update, Ok(())), None);
        assert_eq!(candidates.finish(1, &update, failure()), Some(failure()));
        assert_eq!(candidates.finish(0, &update, Ok(())), Some(failure()));
        assert_eq!(candidates.finish(1, &update, Ok(())), Some(Ok(())));
    }
}
