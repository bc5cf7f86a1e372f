//! Selects the version to deploy for each name: the latest version of the oldest file that has the name.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use grapevine_base::names::QualifiedName;
use grapevine_control::rollout::participant::{Orders, Participant};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::trial::{self, Offer, RolloutEnd};
use grapevine_control::wire::turn::{PolicyRecord, TurnOrder};
use shared::gossip::trust::{Publisher, Trust};
use shared::ids::{ContentHash, FileId, PeerId};
use shared::wire::signed::{Signature, SignedUpdate};
use shared::wire::status::{NameKey, Revision};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

use crate::deploy::incumbent::Incumbent;
use crate::deploy::sequence::host::{Goal, RoomRequest, Wanted};

#[derive(Debug, Default)]
pub(super) struct Candidates {
    trust: Trust,
    /// The name of each deployment. Several may have the same one.
    deployments: BTreeMap<usize, QualifiedName>,
    names: BTreeMap<QualifiedName, Named>,
    /// The name under which each candidate is listed.
    files: HashMap<FileId, QualifiedName>,
    /// Whether the machine may read each confidential file.
    confidential: HashMap<FileId, bool>,
    /// The orders about the whole machine: its hold, its drain and the restart counters.
    common: Orders,
}

#[derive(Debug, Default)]
struct Named {
    /// Whether the peer has reported the entries that its catalogue had when the name was added.
    is_listed: bool,
    /// The live files that have the name. IDs sort by age.
    files: BTreeMap<FileId, Candidate>,
    incumbent: Incumbent,
    /// The latest result of each deployment of the name, except those that are ending.
    outcomes: BTreeMap<usize, Option<Outcome>>,
    /// How often a server has asked for a retry, and the version that it last named.
    pushes: u64,
    pushed: Option<(FileId, Revision)>,
    participant: Participant,
    orders: Orders,
    is_unsettled: bool,
    policy: Option<Box<PolicyRecord>>,
    /// The rollout's candidate, while its content is wanted.
    offered: Option<Arc<FileUpdate>>,
    /// The directory that has its blob, or why it cannot be downloaded.
    download: Option<Result<Arc<Path>, String>>,
    room: Option<RoomRequest>,
    /// Counts the changes, and wakes the workers of the name.
    changed: watch::Sender<u64>,
}

impl Named {
    fn wake(&self) {
        self.changed.send_modify(|revision| *revision += 1);
    }

    /// Returns the result of all deployments for `update`, once it is known.
    fn result(&self, update: &Arc<FileUpdate>) -> Option<Outcome> {
        let results: Vec<_> = self
            .outcomes
            .values()
            .map(|outcome| outcome.as_ref().filter(|(finished, _)| finished == update).map(|(_, result)| result))
            .collect();
        let failure = results.iter().flatten().find(|result| result.is_err()).map(|result| (*result).clone());
        let result = failure.or_else(|| results.iter().all(Option::is_some).then_some(Ok(())))?;
        Some((Arc::clone(update), result))
    }

    /// Decides whether the content of the rollout's candidate is wanted.
    fn refresh_offered(&mut self, confidential: &HashMap<FileId, bool>) {
        let is_wanted = |candidate: &&trial::Candidate| {
            let file = &candidate.update.file;
            let Some(known) = self.files.get(file).filter(|_| confidential.get(file) != Some(&false)) else {
                return false;
            };
            let update = &known.update;
            // The base comes first, because it supplies most chunks.
            let has_base = update.version == candidate.base && (known.blob_dir.is_some() || known.is_stalled);
            // The promoted version takes the blob over. A confidential one has no content until its record is opened.
            let may_be_same = update.content.is_none() || update.content == candidate.update.content;
            has_base || (update.version > candidate.base && may_be_same && known.blob_dir.is_none())
        };
        let offered = self.participant.candidate().filter(is_wanted).map(|candidate| &candidate.update);
        if offered != self.offered.as_deref() {
            self.offered = offered.cloned().map(Arc::new);
            self.download = None;
        }
    }
}

pub(super) type Outcome = (Arc<FileUpdate>, Result<(), String>);

#[derive(Debug)]
struct Candidate {
    update: Arc<FileUpdate>,
    publisher: Publisher,
    /// Set once the content is stored.
    blob_dir: Option<Arc<Path>>,
    /// Whether its download has failed, or waits for disk space.
    is_stalled: bool,
}

/// The methods that apply an event wake the workers that it concerns, and return whether there are any.
impl Candidates {
    /// Adds a deployment or makes it report a result again, and returns its goal if the name has one already.
    pub(super) fn add(&mut self, index: usize, name: &QualifiedName) -> Option<Arc<FileUpdate>> {
        self.deployments.insert(index, name.clone());
        self.names.entry(name.clone()).or_default().outcomes.insert(index, None);
        self.goal(index).map(|goal| goal.update)
    }

    /// Adds a deployment that is ending, or stops expecting its result. Returns that of the name's other deployments.
    pub(super) fn add_ending(&mut self, index: usize, name: &QualifiedName) -> Option<Outcome> {
        self.deployments.insert(index, name.clone());
        let named = self.names.entry(name.clone()).or_default();
        named.outcomes.remove(&index)?;
        named.result(&named.outcomes.values().next()?.as_ref()?.0)
    }

    /// Removes a deployment that has ended.
    pub(super) fn remove(&mut self, index: usize) {
        if let Some(named) = self.deployments.get(&index).and_then(|name| self.names.get_mut(name)) {
            named.incumbent.files.remove(&index);
        }
        if let Some(name) =
            self.deployments.remove(&index).filter(|name| self.deployments.values().all(|it| it != name))
        {
            self.names.remove(&name);
            self.files.retain(|_, listed| *listed != name);
        }
    }

    pub(super) fn deployed_names(&self) -> Arc<[QualifiedName]> {
        self.names.keys().cloned().collect()
    }

    /// Takes the entries of those `names` that are new.
    pub(super) fn list(&mut self, names: &[QualifiedName], entries: &[(Arc<FileUpdate>, Option<Signature>)]) -> bool {
        for (update, signature) in entries {
            if name_of(update).and_then(|name| self.names.get(&name)).is_some_and(|named| !named.is_listed) {
                self.apply(update);
                let publisher = signature.as_ref().map(|signature| Arc::clone(&signature.certificate));
                self.modify(update, |candidate| candidate.publisher = publisher);
            }
        }
        for (_, named) in self.names.iter_mut().filter(|(name, named)| !named.is_listed && names.contains(name)) {
            named.is_listed = true;
            named.wake();
        }
        true
    }

    pub(super) fn is_listed(&self) -> bool {
        self.names.values().all(|named| named.is_listed)
    }

    pub(super) fn apply(&mut self, update: &Arc<FileUpdate>) -> bool {
        let former = self.files.remove(&update.file).and_then(|name| self.names.get_mut(&name));
        let was_listed = former.is_some();
        if let Some(named) = former {
            named.files.remove(&update.file);
            named.incumbent.note_removal(update);
            named.wake();
        }
        let Some(name) = name_of(update) else { return was_listed };
        let Some(named) = self.names.get_mut(&name) else { return was_listed };
        named.incumbent.note(update);
        if update.deleted {
            return was_listed;
        }

        let candidate = Candidate { update: Arc::clone(update), publisher: None, blob_dir: None, is_stalled: false };
        named.files.insert(update.file.clone(), candidate);
        named.wake();
        self.files.insert(update.file.clone(), name);
        true
    }

    /// Records the file that a deployment runs.
    pub(super) fn set_incumbent(&mut self, index: usize, file: &FileId) -> bool {
        let before: Vec<_> = self.rivals(index).cloned().collect();
        if let Some(named) = self.deployments.get(&index).and_then(|name| self.names.get_mut(name)) {
            named.incumbent.files.insert(index, file.clone());
        }

        let has_changed = self.rivals(index).ne(&before);
        if has_changed {
            self.wake(index);
        }
        has_changed
    }

    pub(super) fn signed(&mut self, SignedUpdate { update, signature }: &SignedUpdate) -> bool {
        self.modify(update, |candidate| candidate.publisher = Some(Arc::clone(&signature.certificate)))
    }

    pub(super) fn stored(&mut self, update: &FileUpdate, blob_dir: &Arc<Path>) -> bool {
        self.modify(update, |candidate| candidate.blob_dir = Some(Arc::clone(blob_dir)))
    }

    /// Waits for the peer to download a version or candidate again, if `is_gone` says that its blob has been set aside.
    pub(super) fn review_blobs(&mut self, index: usize, is_gone: impl Fn(&Path, ContentHash) -> bool) -> bool {
        let Some(named) = self.deployments.get(&index).and_then(|name| self.names.get_mut(name)) else { return false };
        let is_lost = |dir: &Path, update: &FileUpdate| update.content.is_some_and(|content| is_gone(dir, content));
        let is_offer_lost = |download: &mut Result<Arc<Path>, String>| {
            download.as_ref().ok().zip(named.offered.as_ref()).is_some_and(|(dir, update)| is_lost(dir, update))
        };
        let mut has_lost = named.download.take_if(is_offer_lost).is_some();
        for Candidate { update, blob_dir, .. } in named.files.values_mut() {
            has_lost |= blob_dir.take_if(|dir| is_lost(dir, update)).is_some();
        }
        if has_lost {
            named.wake();
        }
        has_lost
    }

    pub(super) fn stalled(&mut self, update: &FileUpdate) -> bool {
        self.modify(update, |candidate| candidate.is_stalled = true)
    }

    pub(super) fn set_confidential(&mut self, file: &FileId, is_reader: Option<bool>) -> bool {
        let before = match is_reader {
            Some(is_reader) => self.confidential.insert(file.clone(), is_reader),
            None => self.confidential.remove(file),
        };
        // A new version follows, unless the machine is no longer a reader.
        let is_excluded = before != is_reader && is_reader == Some(false);
        self.deployments_of(file).next().filter(|_| is_excluded).inspect(|index| self.wake(*index)).is_some()
    }

    pub(super) fn set_trust(&mut self, trust: Trust) -> bool {
        self.trust = trust;
        self.names.values().for_each(Named::wake);
        true
    }

    /// Makes the deployments of a version try again, now or once it arrives. Returns the version if it is their goal.
    pub(super) fn retry(&mut self, file: &FileId, revision: Revision) -> Option<Arc<FileUpdate>> {
        let pushed = (file.clone(), revision);
        let goal = self.goal(self.deployments_of(file).next()?).filter(|goal| identify(goal) == pushed);
        let named = self.names.get_mut(self.files.get(file)?)?;
        named.pushes += 1;
        named.pushed = Some(pushed);
        let update = goal?.update;
        named.outcomes.values_mut().for_each(|outcome| *outcome = None);
        named.wake();
        Some(update)
    }

    pub(super) fn receive_offer(&mut self, offer: Offer, has_slot: bool, set: Vec<NameKey>, now_ms: u64) -> bool {
        let Some(named) = name_of(&offer.candidate.update).and_then(|name| self.names.get_mut(&name)) else {
            return false;
        };
        named.participant.receive_offer(offer, has_slot, set, now_ms);
        named.wake();
        true
    }

    /// `reporter` is a deployment that has reported about the file, which the catalogue lacks if it was deleted.
    pub(super) fn receive_end(&mut self, end: &RolloutEnd, reporter: Option<usize>) -> bool {
        let name = self.files.get(&end.file).or_else(|| self.deployments.get(&reporter?));
        let Some(named) = name.and_then(|name| self.names.get_mut(name)) else { return false };
        named.participant.receive_end(end);
        named.wake();
        true
    }

    /// Changes the orders about the names `keys`.
    pub(super) fn tell(&mut self, keys: &[NameKey], change: impl Fn(&mut Orders)) {
        for (_, named) in self.names.iter_mut().filter(|(name, _)| keys.contains(&name.key())) {
            change(&mut named.orders);
            named.wake();
        }
    }

    pub(super) fn receive_policy(&mut self, key: NameKey, record: Box<PolicyRecord>) {
        if let Some((_, named)) = self.names.iter_mut().find(|(name, _)| name.key() == key) {
            named.policy = named.policy.take().max(Some(record));
            named.wake();
        }
    }

    pub(super) fn receive_unsettled(&mut self, key: NameKey, is_unsettled: bool) -> bool {
        let named = self.names.iter_mut().find(|(name, _)| name.key() == key);
        let Some((_, named)) = named.filter(|(_, named)| named.is_unsettled != is_unsettled) else { return false };
        named.is_unsettled = is_unsettled;
        named.wake();
        true
    }

    pub(super) fn tell_all(&mut self, change: impl FnOnce(&mut Orders)) {
        change(&mut self.common);
        self.names.values().for_each(Named::wake);
    }

    /// Records the download of a candidate's content.
    pub(super) fn downloaded(&mut self, candidate: &FileUpdate, blob_dir: Result<Arc<Path>, String>) {
        let named = name_of(candidate).and_then(|name| self.names.get_mut(&name));
        if let Some(named) = named.filter(|named| named.offered.as_deref() == Some(candidate)) {
            named.download = Some(blob_dir.map_err(|reason| format!("failed to download the candidate: {reason}")));
            named.wake();
        }
    }

    /// Ignores a file that will not be deployed, and repetitions, because each request costs a walk over a release.
    pub(super) fn request_room(&mut self, update: &FileUpdate, request: RoomRequest) {
        let Some(name) = name_of(update) else { return };
        let selected = self.names.get(&name).and_then(|named| self.counting(named).next());
        let is_selected = selected.is_some_and(|it| it.update.file == update.file);
        if let Some(named) = self.names.get_mut(&name)
            && is_selected
            && !named.room.is_some_and(|last| request.repeats(last))
        {
            named.room = Some(request);
            named.wake();
        }
    }

    /// Returns the candidates whose content is wanted.
    pub(super) fn offered(&mut self) -> Vec<Arc<FileUpdate>> {
        self.names.values_mut().for_each(|named| named.refresh_offered(&self.confidential));
        self.names.values().filter_map(|named| named.offered.clone()).collect()
    }

    pub(super) fn subscribe(&self, index: usize) -> watch::Receiver<u64> {
        self.named(index).map_or_else(|| watch::channel(0).1, |named| named.changed.subscribe())
    }

    pub(super) fn wake(&self, index: usize) {
        self.named(index).inspect(|named| named.wake());
    }

    pub(super) fn wanted(&self, index: usize) -> Wanted {
        let Some(named) = self.named(index) else { return Wanted::default() };
        let latest = self.counting(named).next();
        let version = self.goal(index);
        let is_pushed = version.as_ref().map(identify) == named.pushed;
        let is_excluded = |it: &Candidate| self.confidential.get(&it.update.file) == Some(&false);
        let offered = named.offered.as_ref().zip(named.download.clone());
        let candidate = offered
            .and_then(|(update, download)| download.map(|dir| self.goal_of(update, None, Some(dir))).transpose());
        Wanted {
            revision: *named.changed.borrow(),
            latest: latest.map(|latest| Arc::clone(&latest.update)),
            is_stalled: latest.is_some_and(|it| it.blob_dir.is_none() && (it.is_stalled || is_excluded(it))),
            room: named.room,
            unstored: self.trusted(index).filter(|goal| goal.blob_dir.is_none()),
            version,
            pushes: if is_pushed { named.pushes } else { 0 },
            participant: named.participant.clone(),
            candidate,
            orders: Orders {
                hold: self.common.hold,
                drain: self.common.drain,
                restarts: Arc::clone(&self.common.restarts),
                urgent: Arc::clone(&self.common.urgent),
                ..named.orders.clone()
            },
            is_unsettled: named.is_unsettled,
            policy: named.policy.clone(),
            trust: self.trust.clone(),
            ..Wanted::default()
        }
    }

    /// Returns `None` if the deployment must stay as it is.
    fn goal(&self, index: usize) -> Option<Goal> {
        self.trusted(index).filter(|goal| goal.blob_dir.is_some())
    }

    fn trusted(&self, index: usize) -> Option<Goal> {
        let Candidate { update, publisher, blob_dir, .. } = self.counting(self.named(index)?).next()?;
        if self.trust.accepts(publisher) { self.goal_of(update, publisher.clone(), blob_dir.clone()) } else { None }
    }

    fn goal_of(&self, update: &Arc<FileUpdate>, publisher: Publisher, blob_dir: Option<Arc<Path>>) -> Option<Goal> {
        let is_confidential = self.confidential.contains_key(&update.file);
        Some(Goal { update: Arc::clone(update), content: update.content?, publisher, blob_dir, is_confidential })
    }

    /// Returns the files that lost a deployment's name to an older file, each with that file.
    pub(super) fn shadowed(&self, index: usize) -> impl Iterator<Item = (&Arc<FileUpdate>, &FileId)> {
        let candidates = self.named(index).into_iter().flat_map(|named| self.counting(named));
        let mut files = candidates.map(|candidate| &candidate.update);
        let oldest = files.next().map(|update| &update.file);
        files.filter_map(move |update| Some((update, oldest?)))
    }

    /// Returns the files of other servers that have a deployment's name, and may not take it over.
    pub(super) fn rivals(&self, index: usize) -> impl Iterator<Item = &Arc<FileUpdate>> {
        self.named(index).into_iter().flat_map(|named| self.rivals_of(named))
    }

    fn rivals_of<'a>(&'a self, named: &'a Named) -> impl Iterator<Item = &'a Arc<FileUpdate>> {
        named.files.values().map(|it| &it.update).filter(|update| self.is_rival(named, update))
    }

    /// Where signatures are required, every server belongs to this fleet.
    fn is_rival(&self, named: &Named, update: &FileUpdate) -> bool {
        named.incumbent.excludes(update) && self.trust.accepts(&None)
    }

    /// Returns whether `request` is about a name under which `server` has a rival file. That server's policy, rollouts and
    /// slots do not apply to what this machine runs.
    pub(super) fn is_from_rival(&self, server: PeerId, request: &ToMachine) -> bool {
        let is_about = |name: &QualifiedName| match request {
            ToMachine::Offer(offer) | ToMachine::Admission(offer) | ToMachine::SetOffer { offer, .. } => {
                name.matches(&offer.candidate.update)
            }
            ToMachine::End(end) => self.files.get(&end.file) == Some(name),
            ToMachine::Grant(grant) => grant.names.contains(&name.key()),
            ToMachine::Turn(TurnOrder { name: key, .. })
            | ToMachine::Ties(key, ..)
            | ToMachine::Settled(key, _)
            | ToMachine::Policy(key, _)
            | ToMachine::Unsettled(key, _) => *key == name.key(),
            // Fleets that share a name probably share the names of their services too.
            ToMachine::Restart(..) => true,
            ToMachine::Urgent(urgent) => urgent.name().is_none_or(|key| key == name.key()),
            ToMachine::Hold(_)
            | ToMachine::Drain(_)
            | ToMachine::Retry { .. }
            | ToMachine::Uploads(_)
            | ToMachine::Welcome { .. }
            | ToMachine::Sync(_)
            | ToMachine::Refused { .. } => false,
        };
        self.names.iter().any(|(name, named)| self.rivals_of(named).any(|it| it.origin == server) && is_about(name))
    }

    pub(super) fn deployments_of(&self, file: &FileId) -> impl Iterator<Item = usize> {
        let named = self.files.get(file).and_then(|name| self.names.get(name));
        named.into_iter().flat_map(|named| named.outcomes.keys().copied())
    }

    pub(super) fn deployments_named(&self, update: &FileUpdate) -> Vec<usize> {
        let named = name_of(update).and_then(|name| self.names.get(&name));
        named.into_iter().flat_map(|named| named.outcomes.keys().copied()).collect()
    }

    /// Returns the size of the largest deployed version.
    pub(super) fn largest_bytes(&self) -> u64 {
        self.names
            .values()
            .flat_map(|named| named.files.values())
            .map(|it| it.update.size_bytes)
            .max()
            .unwrap_or_default()
    }

    pub(super) fn unknown_names(&self) -> impl Iterator<Item = QualifiedName> {
        self.names.iter().filter(|(_, named)| self.counting(named).next().is_none()).map(|(name, _)| name.clone())
    }

    /// Unlike [`Self::unknown_names`], omits a name whose new version still awaits its signature.
    pub(super) fn missing_names(&self) -> impl Iterator<Item = QualifiedName> {
        self.names.iter().filter(|(_, named)| named.is_listed && named.files.is_empty()).map(|(name, _)| name.clone())
    }

    /// Records or withdraws a deployment's result. Returns the result of all deployments of that name, once it is known.
    pub(super) fn finish(
        &mut self,
        index: usize,
        update: &Arc<FileUpdate>,
        result: Option<Result<(), String>>,
    ) -> Option<Outcome> {
        let named = self.names.get_mut(self.deployments.get(&index)?)?;
        named.outcomes.insert(index, result.map(|result| (Arc::clone(update), result)));
        named.result(update)
    }

    fn named(&self, index: usize) -> Option<&Named> {
        self.names.get(self.deployments.get(&index)?)
    }

    /// Omits rivals, and unsigned files where signatures are required, so that a forged record cannot block a name. A file that
    /// is waiting to be signed again keeps its place.
    fn counting<'a>(&'a self, named: &'a Named) -> impl Iterator<Item = &'a Candidate> {
        let files = named.is_listed.then(|| named.files.values()).into_iter().flatten();
        let files = files.filter(|candidate| !self.is_rival(named, &candidate.update));
        files.filter(|candidate| candidate.publisher.is_some() || self.trust.accepts(&None))
    }

    fn modify(&mut self, update: &FileUpdate, change: impl FnOnce(&mut Candidate)) -> bool {
        let Some(named) = self.files.get(&update.file).and_then(|name| self.names.get_mut(name)) else { return false };
        let current = named.files.get_mut(&update.file).filter(|candidate| *candidate.update == *update);
        let Some(candidate) = current else { return false };
        change(candidate);
        named.wake();
        true
    }
}

/// Names a version as status messages do.
fn identify(Goal { update, content, is_confidential, .. }: &Goal) -> (FileId, Revision) {
    (update.file.clone(), Revision::new(update.version, (!is_confidential).then_some(*content)))
}

fn name_of(update: &FileUpdate) -> Option<QualifiedName> {
    Some(QualifiedName { owner: update.owner.clone()?, name: update.name.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use shared::gossip::close_reason::Refusal;
    use shared::gossip::signatures::Verifier;
    use shared::hybrid_clock::Stamp;
    use shared::ids::{ContentHash, Version};

    use super::*;

    fn candidates(deployments: usize) -> Candidates {
        let name = "ci/app".parse().unwrap();
        let mut candidates = Candidates::default();
        (0..deployments).for_each(|index| drop(candidates.add(index, &name)));
        candidates.list(&[name], &[]);
        candidates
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

    fn publish(candidates: &mut Candidates, file: &str, server: u8, stamp: u64, deleted: bool) {
        let origin = PeerId([server; 32]);
        let bare = FileUpdate::injected(file.parse().unwrap(), Version(stamp), Stamp(stamp), origin);
        let content = Some(ContentHash([1; 32]));
        let update =
            Arc::new(FileUpdate { name: "app".to_owned(), owner: "ci".parse().ok(), content, deleted, ..bare });
        candidates.apply(&update);
        candidates.stored(&update, &Path::new("blobs").into());
    }

    /// The machine runs the file `c` of server 1, and server 2 has the older `a`.
    fn contested() -> Candidates {
        let mut candidates = candidates(1);
        publish(&mut candidates, "a", 2, 1, false);
        publish(&mut candidates, "c", 1, 2, false);
        candidates.set_incumbent(0, &"c".parse().unwrap());
        candidates
    }

    #[test]
    fn only_an_older_file_of_the_same_server_displaces_the_running_one() {
        let mut candidates = contested();
        publish(&mut candidates, "a", 2, 3, false);
        assert_eq!(goal(&candidates).as_deref(), Some("c"));
        publish(&mut candidates, "b", 1, 1, false);
        assert_eq!(goal(&candidates).as_deref(), Some("b"));
    }

    #[test]
    fn deleted_name_goes_to_the_server_that_pushes_next() {
        for (file, server) in [("d", 1), ("a", 2)] {
            let mut candidates = contested();
            publish(&mut candidates, "c", 1, 3, true);
            assert_eq!(goal(&candidates), None);
            publish(&mut candidates, file, server, 4, false);
            assert_eq!(goal(&candidates).as_deref(), Some(file));
        }
    }

    #[test]
    fn rival_server_cannot_lift_the_policy_of_the_contested_name() {
        let candidates = contested();
        let is_ignored = |server: u8, name: &str| {
            let name = name.parse::<QualifiedName>().unwrap().key();
            let order = ToMachine::Turn(TurnOrder { name, delay_ms: None, granted: 0 });
            candidates.is_from_rival(PeerId([server; 32]), &order)
        };
        assert_eq!([is_ignored(2, "ci/app"), is_ignored(1, "ci/app"), is_ignored(2, "ci/other")], [true, false, false]);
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
        let mut finish = |index, result| candidates.finish(index, &update, Some(result)).map(|(_, result)| result);
        assert_eq!(finish(0, Ok(())), None);
        assert_eq!(finish(1, failure()), Some(failure()));
        assert_eq!(finish(0, Ok(())), Some(failure()));
        assert_eq!(finish(1, Ok(())), Some(Ok(())));
        assert_eq!(finish(1, failure()), Some(failure()));
        assert_eq!(candidates.add_ending(1, &"ci/app".parse().unwrap()), Some((update, Ok(()))));
    }

    #[test]
    fn withdrawn_result_hides_no_failure_and_completes_no_success() {
        let mut candidates = candidates(2);
        let update = store(&mut candidates, "a", "app");
        let failure = || Some(Err("check".to_owned()));
        let mut finish = |index, result| candidates.finish(index, &update, result).map(|(_, result)| result);
        finish(0, Some(Ok(())));
        finish(1, failure());
        assert_eq!(finish(0, None), failure());
        assert_eq!(finish(1, Some(Ok(()))), None);
    }
}
