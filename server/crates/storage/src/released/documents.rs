//! Edits of documents whose names are constants.

use crate::database::SharedDb;
use crate::sqlite::DbError;

impl SharedDb {
    /// Replaces a document with the text that `edit` returns, excluding other writers meanwhile.
    ///
    /// # Errors
    /// Fails on a database error, or with the error of `edit`.
    pub async fn edit_document<T, E>(
        &self,
        name: &'static str,
        edit: impl FnOnce(Option<String>) -> Result<(T, String), E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        self.edit_named_document(name.to_owned(), edit).await
    }
}
