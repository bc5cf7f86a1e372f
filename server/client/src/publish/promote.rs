//! `grapevine promote`: publishes a version of one artifact under the name of another.

use grapevine_base::names::Name;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::{DiffOut, PromoteIn};
use grapevine_control::wire::set::{MemberIn, SetIn, SourceIn};
use shared::wire::rest::FileOut;

use crate::error::ClientError;
use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::publish::target::Target;

/// A source that has been found, and its target.
#[derive(Debug)]
pub struct Promotion {
    source: FileOut,
    /// `None` lets the server refuse a latest version that has failed.
    version: Option<u64>,
    target: Target,
}

impl Promotion {
    /// Each name comes with the session of its owner.
    pub async fn prepare(
        (reader, source): (Session, Name),
        version: Option<u64>,
        (session, target): (Session, Name),
        if_version: Option<u64>,
    ) -> Result<Self, PublishError> {
        let latest = reader.latest(&source).await?;
        if let Some(version) = version {
            reader.version(&source, &latest, version).await?;
        }
        Ok(Self { source: latest, version, target: Target::find(session, target, if_version).await? })
    }

    pub fn session(&self) -> &Session {
        &self.target.session
    }

    pub async fn publish(&self, options: &PromoteIn) -> Result<PublishOut, PublishError> {
        let body = self.body(options);
        match self.session().client.promote(&self.source.id, &body, self.target.if_version).await {
            Ok(published) => Ok(published),
            Err(error) => Err(self.target.explain(self.explain(error)).await),
        }
    }

    /// Returns the target's name and its differences from the source, and publishes nothing.
    pub async fn preview(&self, options: &PromoteIn) -> Result<(String, DiffOut), PublishError> {
        self.target.check_version()?;
        let diff = self.session().client.preview_promotion(&self.source.id, self.body(options)).await;
        let diff = diff.map_err(|error| self.explain(error))?;
        self.target.warn_of_lock().await;
        Ok((self.target.spelled(), diff))
    }

    /// Publishes this promotion and all `others`, or none.
    pub async fn publish_set(&self, others: &[Self], options: &PromoteIn) -> Result<PublishOut, PublishError> {
        let all = || [self].into_iter().chain(others);
        let names = Target::check_set(all().map(|it| &it.target))?;
        let member = |(promotion, name): (&Self, String)| MemberIn {
            name,
            content_hash: None,
            source: Some(SourceIn { id: promotion.source.id.clone(), version: promotion.version }),
            if_version: promotion.target.if_version,
        };

        let PromoteIn { message, again, allow_empty, despite_lock, .. } = options.clone();
        let members = all().zip(names).map(member).collect();
        let set = SetIn { members, message, now: false, again, allow_empty, allow_kind_change: false, despite_lock };
        match self.session().client.publish_set(&set).await {
            Ok(published) => Ok(published),
            Err(error) => Err(self.target.explain(error.into()).await),
        }
    }

    fn body(&self, options: &PromoteIn) -> PromoteIn {
        PromoteIn { target: self.target.name.to_string(), version: self.version, ..options.clone() }
    }

    /// Without accounts, the request runs as the target's owner.
    fn explain(&self, error: ClientError) -> PublishError {
        if !error.is_not_found() {
            return error.into();
        }
        let FileOut { owner_id, filename, .. } = &self.source;
        let target = self.target.spelled();
        PublishError::Refused(format!(
            "cannot promote {owner_id}/{filename}: {owner_id} must share it with the owner of {target}"
        ))
    }
}
