//! The artifact that a push or a promotion publishes to, and the checks that both make.

use std::collections::BTreeSet;

use grapevine_base::names::Name;
use grapevine_control::publish_rules::has_stray_spaces;
use reqwest::StatusCode;
use shared::wire::rest::FileOut;
use tracing::warn;

use crate::error::ClientError;
use crate::publish::Session;
use crate::publish::error::PublishError;

#[derive(Debug)]
pub(super) struct Target {
    /// Acts for the artifact's owner.
    pub(super) session: Session,
    pub(super) name: Name,
    /// The latest version, as the command has found it.
    pub(super) before: Option<FileOut>,
    /// The version that must be the latest, or 0 if the name must not exist.
    pub(super) if_version: Option<u64>,
}

impl Target {
    /// Refuses a new name that is probably a mistake. This also reports a wrong URL or token before an upload.
    pub(super) async fn find(session: Session, name: Name, if_version: Option<u64>) -> Result<Self, PublishError> {
        let before = session.client.named(&name).await?;
        if before.is_none() {
            session.refuse_namesake(&name).await?;
            session.disambiguate_new(&name).await?;
        }
        Ok(Self { session, name, before, if_version })
    }

    pub(super) fn spelled(&self) -> String {
        self.session.client.spell(&self.name)
    }

    pub(super) fn refuse_stray_spaces(&self) -> Result<(), PublishError> {
        if self.before.is_none() && has_stray_spaces(self.name.as_str()) {
            return Err(PublishError::Refused(format!("the name \"{}\" has stray spaces; remove them", self.name)));
        }
        Ok(())
    }

    pub(super) fn check_version(&self) -> Result<(), PublishError> {
        let latest = self.before.as_ref().map_or(0, |latest| latest.version);
        match self.if_version {
            Some(expected) if expected != latest => Err(self.unexpected_version(latest)),
            _ => Ok(()),
        }
    }

    /// A dry run works during a freeze, but must not suggest that the release would.
    pub(super) async fn warn_of_lock(&self) {
        if let Ok(Some(lock)) = self.session.client.once().lock(&self.name).await {
            warn!("{}; a release of other content needs --despite-lock", lock.sentence());
        }
    }

    /// Refuses a set before anything is sent. Returns the `OWNER/NAME` of each member.
    pub(super) fn check_set<'a>(members: impl Iterator<Item = &'a Self>) -> Result<Vec<String>, PublishError> {
        let mut seen = BTreeSet::new();
        let mut names = Vec::new();
        for member in members {
            let refuse = |problem| PublishError::Refused(format!("{} {problem}", member.spelled()));
            let Some(latest) = &member.before else {
                return Err(refuse(
                    "has no version to revert to, so it cannot be part of a set; check the name, or push it alone first",
                ));
            };
            if !seen.insert(&latest.id) {
                return Err(refuse("is given twice"));
            }
            member.check_version()?;
            names.push(format!("{}/{}", latest.owner_id, member.name));
        }
        Ok(names)
    }

    /// Says which version the server has found instead of the expected one, if that is the cause of `error`.
    pub(super) async fn explain(&self, error: PublishError) -> PublishError {
        let PublishError::Client(ClientError::Rejected { status: StatusCode::PRECONDITION_FAILED, .. }) = error else {
            return error;
        };
        match self.session.client.named(&self.name).await {
            Ok(latest) => self.unexpected_version(latest.map_or(0, |latest| latest.version)),
            Err(error) => error.into(),
        }
    }

    /// `latest` is 0 if the name does not exist.
    fn unexpected_version(&self, latest: u64) -> PublishError {
        let problem = match self.if_version.unwrap_or_default() {
            expected if expected == latest => "has an open staged rollout of other content".to_owned(),
            expected if latest == 0 => format!("does not exist, but v{expected} was expected"),
            0 => format!("already exists, at v{latest}"),
            expected => format!("is at v{latest}, not v{expected}"),
        };
        PublishError::Refused(format!("{} {problem}; nothing was published", self.spelled()))
    }
}
