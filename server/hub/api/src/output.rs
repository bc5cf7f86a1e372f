//! Shows the output of a failed command only to callers who may download all artifacts of its service.

use grapevine_base::names::name_key;
use grapevine_control::output::{Quotes, Quoting};
use grapevine_fleet::companions::Companion;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use shared::wire::accounts::Right;
use shared::wire::status::NameKey;

use crate::AppState;
use crate::middleware::rights::Rights;

impl Rights {
    /// Returns a `response` about `file` as the caller may see it.
    pub(crate) async fn about_file<T: Quoting>(
        &self,
        state: &AppState,
        file: &FileRecord,
        response: T,
    ) -> Result<T, StoreError> {
        self.screen(state, Some(file), &[name_key(&file.owner, &file.name)], response).await
    }

    /// Returns a `response` about the service with these `names` as the caller may see it.
    pub(crate) async fn about_service<T: Quoting>(
        &self,
        state: &AppState,
        names: &[NameKey],
        response: T,
    ) -> Result<T, StoreError> {
        self.screen(state, None, names, response).await
    }

    async fn screen<T: Quoting>(
        &self,
        state: &AppState,
        file: Option<&FileRecord>,
        names: &[NameKey],
        mut response: T,
    ) -> Result<T, StoreError> {
        if self.is_admin() {
            return Ok(response);
        }

        let quotes = Quotes::of(&mut response);
        if !quotes.is_empty() && !self.may_download_all(state, file, names).await? {
            quotes.remove();
        }
        Ok(response)
    }

    async fn may_download_all(
        &self,
        state: &AppState,
        file: Option<&FileRecord>,
        names: &[NameKey],
    ) -> Result<bool, StoreError> {
        if let Some(file) = file
            && !self.may_download(&state.store, file).await?
        {
            return Ok(false);
        }

        // A stored failure outlasts the machine's report, which tells what else the command could read.
        let companions = state.swarm.fleet().companions(names);
        if companions.is_empty() {
            return Ok(file.is_some_and(|file| self.may_on_file(Right::Own, file)));
        }

        for Companion { name, file, .. } in companions {
            let Some(name) = name else { return Ok(false) };
            if self.may(Right::Publish, &name) {
                continue;
            }
            let Some(file) = file else { return Ok(false) };
            if !self.has_share(&state.store, &file).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
