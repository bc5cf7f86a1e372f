//! Finds the artifacts that the buttons Lock and Unlock act on.

use std::fmt;

use grapevine_control::wire::lock::Lock;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::service_status::ServiceName;
use shared::wire::accounts::Right;

use super::rights::Control;

/// An artifact, with the user's right on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Artifact {
    pub owner: String,
    pub name: String,
    right: Right,
}

impl Artifact {
    pub fn of(release: &ReleaseOut) -> Self {
        Self { owner: release.owner_id.clone(), name: release.filename.clone(), right: release.right }
    }

    /// An artifact without a version has no release that reports a right. The server lists it only to those who may operate
    /// it, and to readers.
    pub fn unpublished(member: &ServiceName, may_write: bool) -> Option<Self> {
        let (owner, name) = member.name.split_once('/').filter(|_| member.id.is_none())?;
        let right = if may_write { Right::Operate } else { Right::See };
        Some(Self { owner: owner.to_owned(), name: name.to_owned(), right })
    }

    fn is_locked(&self, locks: &[Lock]) -> bool {
        let name = self.to_string();
        locks.iter().any(|lock| lock.name == name)
    }
}

impl fmt::Display for Artifact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.name)
    }
}

/// The artifacts whose lock the user may change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Targets {
    pub to_lock: Vec<Artifact>,
    pub to_unlock: Vec<Artifact>,
}

impl Targets {
    pub fn among(artifacts: impl IntoIterator<Item = Artifact>, locks: &[Lock], is_scoped: bool) -> Self {
        let mut targets = Self::default();
        for artifact in artifacts {
            let (control, list) = if artifact.is_locked(locks) {
                (Control::Unlock, &mut targets.to_unlock)
            } else {
                (Control::Lock, &mut targets.to_lock)
            };
            if control.is_allowed(artifact.right, is_scoped) {
                list.push(artifact);
            }
        }
        targets
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::releases::tests::release;

    fn names(artifacts: &[Artifact]) -> Vec<String> {
        artifacts.iter().map(Artifact::to_string).collect()
    }

    #[test]
    fn partly_locked_service_offers_both_buttons_for_what_the_user_may_operate() {
        let rights = [("code", Right::Operate), ("env", Right::Own), ("tls", Right::See), ("keys", Right::See)];
        let artifacts = rights.map(|(name, right)| Artifact::of(&ReleaseOut { right, ..release(name, &[], None) }));
        let lock = |name: &str| Lock { name: name.to_owned(), user: None, message: None, since: String::new() };
        let locks = ["ci/env", "ci/keys", "other/code"].map(lock);

        let targets = Targets::among(artifacts.clone(), &locks, false);
        assert_eq!([names(&targets.to_lock), names(&targets.to_unlock)], [["ci/code"], ["ci/env"]]);
        assert_eq!(Targets::among(artifacts, &locks, true), Targets { to_unlock: Vec::new(), ..targets });
    }

    #[test]
    fn artifact_without_a_version_can_be_locked_except_by_a_reader() {
        let member = ServiceName { name: "ci/prod/env".to_owned(), id: None, version: None, state: None };
        let to_lock = |member, may_write| Targets::among(Artifact::unpublished(member, may_write), &[], false).to_lock;

        let expected = Artifact { owner: "ci".to_owned(), name: "prod/env".to_owned(), right: Right::Operate };
        assert_eq!(to_lock(&member, true), [expected]);
        assert_eq!(to_lock(&member, false), []);
        assert_eq!(to_lock(&ServiceName { id: Some("id".to_owned()), ..member.clone() }, true), []);
    }
}
