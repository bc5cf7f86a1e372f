//! The inputs and outputs of a sequence, and of each of its deployments.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_base::names::QualifiedName;
use grapevine_control::rollout::participant::{Orders, Participant};
use grapevine_control::wire::deploy_report::{Activity, Content, Health};
use grapevine_control::wire::deploy_state::{GroupRecord, State};
use grapevine_control::wire::deploy_status::LiveRelease;
use grapevine_control::wire::slot::ServiceReport;
use grapevine_control::wire::trial::TrialReport;
use grapevine_control::wire::turn::{Claim, HoldMark, PolicyRecord};
use grapevine_tree::unpack::inventory::Drift;
use grapevine_tree::unpack::links::Sharer;
use shared::format::truncated;
use shared::gossip::trust::{Publisher, Trust};
use shared::ids::ContentHash;
use shared::wire::deployment::Release;
use shared::wire::status::MAX_TEXT_BYTES;
use shared::wire::update::FileUpdate;

use crate::hook::Step;

/// A whole group's access to the machine.
pub trait GroupHost: Debug + Send + Sync + 'static {
    /// Returns a number above all that this machine has used for claims, also before a restart.
    fn next_claim(&self) -> u64;
    /// Reports the group, once any state has been read, and then each deployment. May repeat the previous reports.
    fn report(&self, group: Option<ServiceReport>, deployments: Vec<Report>);
    /// Returns the stored changes that any of `paths` is in, or `None` if nothing is stored for them.
    fn load(&self, paths: &BTreeSet<PathBuf>) -> impl Future<Output = Option<Vec<GroupRecord>>> + Send;
    /// Replaces what is stored for `paths`.
    fn save(
        &self,
        paths: &BTreeSet<PathBuf>,
        record: Option<GroupRecord>,
    ) -> impl Future<Output = Result<(), String>> + Send;
}

/// One deployment's access to the machine. An error is a message for the operator.
pub trait Host: Send + Sync + 'static {
    type Group: GroupHost;
    /// The host's record of a release, from its unpacking until it is live.
    type Unpacked: Debug + Clone + Send + Sync;

    /// Returns the time on the monotonic clock of grants.
    fn now_ms(&self) -> u64;
    fn wanted(&self) -> Wanted;
    /// Completes at `until_ms`, or once [`Wanted::revision`] differs from `revision`.
    fn changed(&self, revision: u64, until_ms: u64) -> impl Future<Output = ()> + Send;
    fn observe(&self) -> impl Future<Output = Link> + Send;
    fn load(&self) -> impl Future<Output = Result<State, String>> + Send;
    /// Creates a release in place of any prepared one, and changes nothing that the service can see. `base` supplies the unchanged files.
    fn unpack(
        &self,
        goal: &Goal,
        base: Option<&Release>,
    ) -> impl Future<Output = Result<(Release, Self::Unpacked), String>> + Send;
    /// Takes up a retained release that has the content of `goal`, unless it has been modified.
    fn revive(&self, goal: &Goal, release: &Release) -> impl Future<Output = Option<Self::Unpacked>> + Send;
    /// Undoes what releases other than the linked one have written to the live release through hard links.
    fn repair(&self, sharer: Sharer) -> impl Future<Output = Repair> + Send;
    /// Returns whether the service has since written to a file of the release.
    fn is_stale(&self, unpacked: &Self::Unpacked) -> impl Future<Output = bool> + Send;
    /// Compares a release with its content, or without `goal`, with its recorded metadata.
    fn drift(&self, live: &Release, goal: Option<&Goal>) -> impl Future<Output = Result<Option<Drift>, String>> + Send;
    /// Warns if the service still runs in another release than the linked one, which has passed.
    fn review_processes(&self) -> impl Future<Output = ()> + Send;
    /// Fails while a process listens in an earlier release, and none runs in the linked one.
    fn check_switch(&self) -> impl Future<Output = Result<(), Fault>> + Send;
    fn perform(&self, task: Task<Self::Unpacked>) -> impl Future<Output = Result<(), String>> + Send;
    /// Waits for the open connections of a drained port, if the deployment has one. Once `hurry` completes, that takes at most
    /// a moment.
    fn await_connections(&self, hurry: impl Future<Output = ()> + Send) -> impl Future<Output = ()> + Send;
    /// Runs a command if the deployment has it, and kills it if `cancel` completes or the future is dropped.
    fn run(
        &self,
        step: Step,
        release: &Release,
        cancel: impl Future<Output = ()> + Send,
    ) -> impl Future<Output = Result<(), Fault>> + Send;
}

/// The sequence's inputs: a name's latest version, and the servers' orders about it.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub struct Wanted {
    /// Changes with any other field, and with the symlink.
    pub revision: u64,
    /// The catalogue's latest version, whether or not it is stored.
    pub latest: Option<Arc<FileUpdate>>,
    /// Whether that version will not arrive: it does not fit, or the machine may not read it.
    pub is_stalled: bool,
    pub room: Option<RoomRequest>,
    /// That version, once it can be deployed.
    pub version: Option<Goal>,
    /// That version while its content is not stored, which a return to a retained release does not need.
    pub unstored: Option<Goal>,
    /// Grows when `version` is pushed again.
    pub pushes: u64,
    pub participant: Participant,
    /// The participant's candidate once it is stored, or why it cannot be downloaded.
    pub candidate: Option<Result<Goal, String>>,
    pub orders: Orders,
    pub policy: Option<Box<PolicyRecord>>,
    pub trust: Trust,
    /// Whether the name has a rollout that is open, or aborted and not yet discarded. Known only for a name in `after`.
    pub is_unsettled: bool,
    /// The names that must be live before a new release.
    pub awaited: Vec<QualifiedName>,
    /// Whether the name has no version, or had none when the deployment was added.
    pub is_unpublished: bool,
    /// How long the service's process may take to stop, which does not count against `timeout`.
    pub stop_ms: u64,
    /// Whether none of the service's units has a process to watch.
    pub lacks_process: bool,
    /// Whether the peer is shutting down.
    pub is_stopping: bool,
    /// Whether the service has another definition, with which a new sequence begins once the running change has ended.
    pub is_outdated: bool,
}

/// A download's request for disk space. It is repeated for as long as the download waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoomRequest {
    pub content: Option<ContentHash>,
    pub bytes: u64,
    /// The disk without whose space the download cannot go on.
    pub full_device: Option<u64>,
    pub at_ms: u64,
}

impl RoomRequest {
    const LIFETIME_MS: u64 = 5000;

    pub(crate) fn is_current(self, now_ms: u64) -> bool {
        now_ms < self.at_ms + Self::LIFETIME_MS
    }

    pub(crate) fn repeats(self, last: Self) -> bool {
        (self.content, self.bytes) == (last.content, last.bytes) && last.is_current(self.at_ms)
    }
}

#[derive(Debug)]
pub struct Repair {
    /// Whether a file was replaced whose other data the service may have read.
    pub has_new_data: bool,
    /// Fails while damage remains.
    pub result: Result<(), String>,
}

/// A trusted version or a candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Goal {
    pub update: Arc<FileUpdate>,
    pub content: ContentHash,
    pub publisher: Publisher,
    /// Set once the content is stored.
    pub blob_dir: Option<Arc<Path>>,
    pub is_confidential: bool,
}

impl Goal {
    /// Records that `release` has the content of this version.
    pub(crate) fn label(&self, release: Release) -> Release {
        let publisher = self.publisher.as_ref().map(|certificate| BASE64_STANDARD.encode(certificate));
        Release { file: self.update.file.clone(), version: self.update.version, publisher, ..release }
    }
}

/// The state of the deployment's symlink.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Link {
    /// Absent, or dangling.
    #[default]
    Missing,
    /// Leads to the release directory of this name.
    To(String),
    /// The path is not the deployment's, for this reason.
    Unmanaged(String),
}

impl Link {
    pub(crate) fn leads_to(&self, release: &Release) -> bool {
        matches!(self, Self::To(dir) if *dir == release.dir)
    }
}

#[derive(Debug)]
pub enum Task<U> {
    /// Wait for a command that has outlived the peer's previous run.
    AwaitOrphan,
    Save(Box<State>),
    /// Move what the service has put at the shared paths of a release to the shared directory.
    Secure(Release),
    /// Link the shared paths of a new release, except those whose published files would become shared.
    Share(Release),
    /// Note that a command is about to run in a release, which may have hard links.
    Expose(Release),
    /// Link the remaining shared paths, and record the release's files. Later changes are drift.
    Seal(U),
    /// Hide what a release has put in the shared directory, unless the service has changed it.
    Unseed(Release),
    /// Make all that releases have put in the shared directory permanent.
    KeepSeeds,
    /// Point the symlink at a release, or remove it.
    Swap(Option<Release>),
    /// Unseed and delete the releases that neither the saved state nor the symlink refers to, except a prepared one.
    /// Without one, also prepare the live release's spare.
    Prune(Option<Release>),
    /// Delete the previous release if the download fits only without it.
    MakeRoom(RoomRequest),
    /// Take over the shared data of the deployment at this path.
    Inherit(PathBuf),
    /// Delete the symlink, the releases and the state.
    Delete,
}

/// The failure of a command.
#[derive(Debug, Clone, Default)]
pub struct Fault {
    /// The line of output that is most likely to explain it.
    pub headline: String,
    pub message: String,
    /// Whether the check is a local URL that refuses connections.
    pub is_refused: bool,
    /// Whether the process that the reload has started is gone, so that waiting for it is of no use.
    pub has_crashed: bool,
    /// Whether it is a `health` that has run into its timeout.
    pub has_timed_out: bool,
}

impl Fault {
    /// The first line of `message` is the headline.
    pub(crate) fn new(step: Step, message: &str) -> Self {
        Self {
            headline: truncated(message.lines().next().unwrap_or_default(), MAX_TEXT_BYTES).to_owned(),
            message: format!("{}: {message}", step.name()),
            ..Self::default()
        }
    }
}

/// The state of one deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub struct Report {
    pub link: Link,
    /// The release to return to.
    pub live: Option<LiveRelease>,
    pub runs: Option<Content>,
    pub activity: Activity,
    pub health: Health,
    pub drift: Option<Drift>,
    pub outcome: Option<Outcome>,
    pub trial: Option<TrialReport>,
    /// Whether it is a former path, and `trial` does not count.
    pub is_bystander: bool,
    pub claim: Claim,
    pub hold: HoldMark,
    pub policy: Option<Box<PolicyRecord>>,
    /// The name for which a prepared release waits.
    pub awaited: Option<QualifiedName>,
    /// The other names without which the service cannot start.
    pub missing: Vec<QualifiedName>,
    /// Whether any deployment of the service has had a release that works.
    pub has_started: bool,
    /// Whether that is so for any service with the same `reload`.
    pub has_program_run: bool,
    /// Whether the service has a release of every name, or has had, so that it can try a candidate.
    pub is_complete: bool,
    /// Whether the symlink has moved, and the reload has yet to finish.
    pub is_reloading: bool,
    pub is_drained: bool,
    /// Whether an operator's drain keeps it from changing.
    pub is_in_maintenance: bool,
    /// Whether the peer exits once it is up to date, and so takes no part in rollouts.
    pub is_one_run: bool,
    pub fit: Fit,
    /// Whether `health` has the failure to stop a removed service.
    pub has_stop_failed: bool,
    /// Whether the health check is new, and has yet to pass where its predecessor did.
    pub is_check_unproven: bool,
    /// The greatest value of [`Wanted::pushes`] that has been acted on.
    pub pushes: u64,
}

/// How the linked release relates to the deployment's definition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Fit {
    /// The sequence has yet to look.
    #[default]
    Unknown,
    Current,
    /// There is no release that works.
    Absent,
    /// The name's release is at its former path, or the path has that of another name.
    Inherited,
    OtherAttributes,
}

/// The latest attempt to deploy a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub update: Arc<FileUpdate>,
    /// The value of [`Wanted::pushes`] when it began.
    pub pushes: u64,
    /// `None` while a release that had succeeded is being repaired, or waits for its first start.
    pub result: Option<Result<(), String>>,
}

/// A release that is unpacked, and waits for its turn.
#[derive(Debug, Clone)]
pub(super) struct Prepared<U> {
    pub(super) goal: Goal,
    pub(super) release: Release,
    pub(super) unpacked: U,
    /// Whether the service has had time to write to it.
    pub(super) has_waited: bool,
}
