//! Creates, lists and revokes API tokens. All functions that take a location perform blocking I/O.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use grapevine_base::name_filter::{FilterError, NameFilter};
use grapevine_base::secret::{self, TOKEN_PREFIX};
use grapevine_base::{clock, text};
use shared::ids::UserId;
use shared::wire::accounts::{Accounts, Token};
use shared::wire::identity::ScopedTokenOut;

use crate::accounts::scope::{self, Scope};
use crate::accounts::{AccountsError, Location, SECRET_BYTES, grants};

const ID_DIGITS: usize = 12;
const MAX_DESCRIPTION_BYTES: usize = 200;

/// The default is a token that has all rights of its user until it is revoked.
#[derive(Debug, Clone, Default)]
pub struct TokenTerms {
    pub reads_only: bool,
    pub lifetime: Option<Duration>,
    /// If there are any, the token reaches only the user's own names that match one.
    pub patterns: Vec<String>,
    pub description: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("invalid scope: {0}")]
    Scope(#[from] FilterError),
    #[error(
        "the scope {0:?} would not reach the artifacts of {1}, because a limited token has none of its user's grants; \
         leave out the scope, or create a token for {1} whose scope omits `{1}/`"
    )]
    Granted(String, UserId),
    #[error("a token's description must be one line of at most {MAX_DESCRIPTION_BYTES} bytes")]
    Description,
}

impl TokenTerms {
    fn check(&self) -> Result<(), TokenError> {
        for pattern in &self.patterns {
            NameFilter::parse(pattern)?;
        }
        match self.description.as_deref().map(str::trim) {
            Some(text) if text.len() > MAX_DESCRIPTION_BYTES || text.contains(char::is_control) => {
                Err(TokenError::Description)
            }
            _ => Ok(()),
        }
    }
}

/// Creates and returns a token. Only its hash is stored.
pub fn create_token(at: &(impl Location + ?Sized), user: &UserId, terms: TokenTerms) -> Result<String, AccountsError> {
    terms.check()?;
    let mut secret = [0; SECRET_BYTES];
    getrandom::fill(&mut secret)?;
    let secret = BASE64_URL_SAFE_NO_PAD.encode(secret);
    // Keep the public ID short enough to type.
    let id = format!("{:0ID_DIGITS$x}", getrandom::u64()? >> 16);
    let text = format!("{TOKEN_PREFIX}{id}_{secret}");

    let created_ms = clock::now_ms();
    let until = |lifetime: Duration| created_ms.saturating_add(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX));
    let token = Token {
        user: user.clone(),
        secret_hash: scope::encode(blake3::hash(secret.as_bytes()), &terms.patterns),
        reads_only: terms.reads_only,
        created_ms,
        expires_ms: terms.lifetime.map(until),
        used_ms: None,
        description: terms.description.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()),
    };

    at.change(move |accounts| {
        if !accounts.users.contains_key(&token.user) {
            return Err(AccountsError::NoUser(token.user));
        }

        let owners = grants::owners(grants::in_effect(accounts, &token.user));
        for pattern in terms.patterns {
            let granted = grants::owners_in(&pattern).find(|owner| owners.contains(owner));
            if let Some(owner) = granted {
                return Err(TokenError::Granted(pattern, owner).into());
            }
        }

        accounts.tokens.insert(id, token);
        Ok(text)
    })
}

pub fn list_tokens(accounts: &Accounts) -> Vec<ScopedTokenOut> {
    let describe = |(id, token): (&String, &Token)| ScopedTokenOut {
        id: id.clone(),
        user: token.user.to_string(),
        reads_only: token.reads_only,
        created_at: clock::rfc3339(token.created_ms),
        expires_at: token.expires_ms.map(clock::rfc3339),
        used_at: token.used_ms.map(clock::rfc3339),
        names: Scope::of(token).map(|scope| scope.patterns),
        description: token.description.clone(),
    };
    accounts.tokens.iter().map(describe).collect()
}

/// Returns the public ID from `pasted`, which is an ID or a whole token. Truncates other text, which may be a secret.
pub fn token_id(pasted: &str) -> String {
    let token = secret::extract(pasted, TOKEN_PREFIX);
    let id = token.as_deref().and_then(|token| token.split('_').next()).unwrap_or(text::unquote(pasted));
    if id.len() > ID_DIGITS { format!("{id:.4}…") } else { id.to_owned() }
}

/// Revokes the token with the public ID `id`.
pub fn revoke_token(at: &(impl Location + ?Sized), id: &str) -> Result<(), AccountsError> {
    let id = id.to_owned();
    at.change(move |accounts| {
        accounts.tokens.remove(&id).map(drop).ok_or_else(|| AccountsError::NoToken(secret::redact(&id)))
    })
}
