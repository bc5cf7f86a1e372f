//! The ways to publish in release 0.2.0. It had no policies, so they bypass any.

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::releases::{Note, Origin};
use shared::ids::{FileId, UserId, Version};

use crate::released::names::Published;
use crate::released::store::Created;
use crate::sqlite::DbError;
use crate::store::commit::{CommitError, Content, Outcome, Request, Staging, Target};
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;
use crate::store::precondition::Precondition;
use crate::store::{NewContent, Store};

impl Store {
    pub async fn create(&self, owner: UserId, new: NewContent, key: Option<String>) -> Result<Created, StoreError> {
        let request = Request { key, ..Request::new(owner, Target::NewFile) };
        let outcome = self.commit(request, new.into()).await.map_err(store_error)?;
        Ok(Created { file: outcome.file, is_repeated: outcome.is_replayed })
    }

    pub async fn replace(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
        new: NewContent,
    ) -> Result<FileRecord, StoreError> {
        let request = Request { precondition, ..Request::new(user, Target::File(file)) };
        Ok(self.commit_at_once(request, new.into()).await?.file)
    }

    pub async fn publish(
        &self,
        name: QualifiedName,
        precondition: Precondition,
        may_create: bool,
        new: NewContent,
    ) -> Result<Published, StoreError> {
        let request =
            Request { precondition, ..Request::new(name.owner, Target::Name { name: name.name, may_create }) };
        self.commit_at_once(request, new.into()).await.map(Published::of)
    }

    pub async fn roll_back(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
        version: Version,
    ) -> Result<Published, StoreError> {
        let origin = Some(Origin::Rollback { version: version.0 });
        let note = Note { publisher: Some(user.to_string()), origin, ..Note::default() };
        let request = Request { precondition, note, ..Request::new(user, Target::File(file)) };
        self.commit_at_once(request, Content::Version(version)).await.map(Published::of)
    }

    async fn commit_at_once(&self, request: Request, content: Content) -> Result<Outcome, StoreError> {
        self.commit(Request { staging: Staging::Bypass, ..request }, content).await.map_err(store_error)
    }
}

fn store_error(error: CommitError) -> StoreError {
    match error {
        CommitError::Store(error) => error,
        refusal => DbError::Rejected(refusal.to_string()).into(),
    }
}
