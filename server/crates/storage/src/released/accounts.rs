//! Creates a token without a scope.

use std::time::Duration;

use shared::ids::UserId;

use crate::accounts::{AccountsError, Location, create_scoped_token};

/// Creates and returns a token with an optional lifetime. Only its hash is stored. Performs blocking I/O.
///
/// # Errors
/// Fails if the user does not exist or the file cannot be updated.
pub fn create_token(
    at: &(impl Location + ?Sized),
    user: &UserId,
    reads_only: bool,
    lifetime: Option<Duration>,
) -> Result<String, AccountsError> {
    create_scoped_token(at, user, reads_only, lifetime, Vec::new())
}
