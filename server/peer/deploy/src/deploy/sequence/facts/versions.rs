//! Whether a name needs a release of its latest version, and how the servers are told of that change.

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::slot::{Cause, Change};
use shared::ids::{ContentHash, Version};
use shared::wire::deployment::Release;

use crate::deploy::sequence::digest::{fingerprint, identify};
use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::{Goal, Host, RoomRequest, Wanted};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Action, Id, Move};

impl<H: Host> Facts<'_, H> {
    /// Returns the latest version if it needs a new release.
    pub(crate) fn due_version(&self, id: Id) -> Option<&Goal> {
        let member = &self[id];
        let goal = member.seen.version.as_ref()?;
        let is_live = member.state.releases.live.as_ref().is_some_and(|live| member.has_content(live, goal));
        // A service that lacks other names cannot be reloaded, so a lost symlink needs a new release.
        let stays = || !member.must_revert() && (member.linked().is_some() || !self.lacks_names(id));
        let is_covered = match &member.state.trial {
            Some(trial) => member.successor().is_none() || (trial.release.content == goal.content && stays()),
            None => member.unproven().is_some_and(|it| member.has_content(it, goal)) && stays(),
        };
        let is_due = !is_covered && (!is_live || member.attempts.is_repairing() || self.is_moving(id));
        (is_due && member.removal().is_none()).then_some(goal)
    }

    /// Returns whether the service has run this content at any path of the name.
    fn is_running(&self, id: Id, content: ContentHash) -> bool {
        let has =
            |it: &Member<H>| it.state.releases.live.as_ref().or(it.current()).is_some_and(|it| it.content == content);
        self.other_paths(id).chain([id]).any(|it| has(&self[it]))
    }

    /// Returns whether new content of the name is on its way.
    pub(crate) fn is_downloading(&self, id: Id) -> bool {
        let Wanted { unstored, is_stalled, .. } = &self[id].seen;
        !is_stalled
            && self[id].removal().is_none()
            && unstored.as_ref().is_some_and(|it| !self.is_running(id, it.content))
    }

    /// Returns the names for which the latest version waits. A rollback must not wait for the name that may have caused it.
    pub(crate) fn awaited(&self, id: Id) -> &[QualifiedName] {
        let member = &self[id];
        let is_return = |goal: &Goal| {
            member.has_run()
                && member.rejection(goal).is_none()
                && member.state.releases.previous.as_ref().is_some_and(|it| member.has_content(it, goal))
        };
        let is_new = self.due_version(id).is_some_and(|goal| !self.is_running(id, goal.content) && !is_return(goal));
        if is_new { &member.seen.awaited } else { &[] }
    }

    /// Returns whether a download waits for space that the name's previous release may have.
    pub(crate) fn needs_room(&self, id: Id) -> bool {
        let member = &self[id];
        let is_new = |room: RoomRequest| room.is_current(self.round_ms) && member.handled_room != Some(room);
        // Until a revert has been reloaded, the service still runs the previous release.
        member.seen.room.is_some_and(is_new)
            && member.saved.releases.pending.is_none()
            && member.is_usable()
            && !self.is_paused()
    }

    /// Returns whether it is time to look at the live release.
    pub(crate) fn needs_inspection(&self, id: Id) -> bool {
        let member = &self[id];
        let due_ms = member.attempts.inspection_ms;
        let is_changing = member.unaccepted().is_some() || (self.is_starting && due_ms > 0);
        let is_ending = member.removal().is_some() || member.seen.is_stopping;
        self.round_ms >= due_ms && member.is_usable() && !is_changing && !is_ending && !self.is_paused()
    }

    /// Describes a move to the servers.
    pub(crate) fn describe(&self, Move { id, action }: Move) -> Change {
        let member = &self[id];
        let (release, cause) = match (action, &member.state.trial) {
            (Action::Deploy, _) => return self.describe_version(id),
            (Action::Revert | Action::Withdraw, Some(trial)) => (member.base(), Cause::Undo(trial.rollout)),
            (Action::Revert | Action::Withdraw, None) => (member.base(), Cause::Restart),
            (Action::Reload, _) => (member.current(), member.due_restart().map_or(Cause::Restart, Cause::Order)),
            (Action::Stop, _) => (None, Cause::Removal),
        };
        // A first start continues the change that has linked the release, unless the name has moved on.
        let is_latest = |it: &Release| member.seen.latest.as_ref().is_none_or(|latest| latest.version <= it.version);
        let unfinished = member.unproven().filter(|it| release == Some(it) && is_latest(it)).and(member.state.made);
        let version = release.map_or(Version::FIRST, |it| it.version);
        unfinished.map_or(Change { version, cause, settings: None }, |made| made.change)
    }

    fn describe_version(&self, id: Id) -> Change {
        let member = &self[id];
        let artifact = member.artifact();
        let goal = member.seen.version.as_ref();
        let is_redefined = self.is_moving(id) || member.base().is_some_and(|it| it.attributes != artifact.attributes);
        let settings = || {
            identify(ContentHash([0; 32]), artifact.attributes)
                ^ fingerprint(artifact.path.as_os_str().as_encoded_bytes())
        };
        let cause = match (goal.is_some_and(|goal| self.is_running(id, goal.content)), is_redefined) {
            (true, true) => Cause::Settings,
            (true, false) if member.has_run() => Cause::Repair,
            (true | false, _) => Cause::Version,
        };
        Change {
            version: goal.map_or(Version::FIRST, |goal| goal.update.version),
            cause,
            settings: is_redefined.then(settings),
        }
    }
}
