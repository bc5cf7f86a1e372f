//! Reports a failure of the bucket's index, which is in the database, as one of blob storage.

use grapevine_base::error_chain::explain;
use grapevine_blob::error::BlobError;
use grapevine_sqlite::DbError;

#[expect(clippy::needless_pass_by_value, reason = "an argument for `map_err`")]
pub(crate) fn unavailable(error: DbError) -> BlobError {
    BlobError::Unavailable(explain(&error))
}
