//! Tokens that reach only some of their user's names.
//!
//! The patterns follow the hash in [`Token::secret_hash`]. A release that knows no scopes cannot parse that, so it
//! rejects the token instead of granting it everything, and keeps the patterns if it rewrites the accounts.

use grapevine_base::name_filter::NameFilter;
use shared::ids::UserId;
use shared::wire::accounts::{Token, UserRole};

#[derive(Debug, Clone)]
pub struct Scope {
    pub user: UserId,
    pub patterns: Vec<String>,
    filter: NameFilter,
}

impl Scope {
    /// Returns `None` for an unlimited token. Patterns that cannot be read match nothing.
    pub fn of(token: &Token) -> Option<Self> {
        let (_hash, json) = token.secret_hash.split_once(' ')?;
        let patterns: Vec<String> = serde_json::from_str(json).unwrap_or_default();
        let filters: Vec<_> = patterns.iter().filter_map(|pattern| NameFilter::parse(pattern).ok()).collect();
        let filter = filters.iter().flat_map(NameFilter::patterns).cloned().collect();
        Some(Self { user: token.user.clone(), patterns, filter })
    }

    pub fn includes(&self, owner: &UserId, name: &str) -> bool {
        *owner == self.user && self.filter.matches(name)
    }
}

pub(super) fn encode(secret_hash: blake3::Hash, patterns: &[String]) -> String {
    if patterns.is_empty() { secret_hash.to_string() } else { format!("{secret_hash} {}", serde_json::json!(patterns)) }
}

pub(super) fn secret_hash(token: &Token) -> Option<blake3::Hash> {
    blake3::Hash::from_hex(token.secret_hash.split(' ').next()?).ok()
}

pub(super) fn is_scoped(token: &Token) -> bool {
    token.secret_hash.contains(' ')
}

/// Returns the role with which a token acts. A scoped one never has a role that reaches other users' files.
pub(super) fn role(token: &Token, of_user: UserRole) -> UserRole {
    if is_scoped(token) && of_user != UserRole::Monitor { UserRole::User } else { of_user }
}
