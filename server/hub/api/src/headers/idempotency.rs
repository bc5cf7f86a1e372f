//! The `Idempotency-Key` header (draft-ietf-httpapi-idempotency-key-header), which makes publishing safe to retry.
//!
//! This module parses keys and tracks requests in progress. The store records the outcomes of completed ones.

use std::collections::HashSet;
use std::sync::Arc;

use axum::http::HeaderMap;
use parking_lot::Mutex;
use shared::ids::UserId;

use crate::error::ApiError;

const HEADER: &str = "idempotency-key";
pub(crate) const REPLAYED_HEADER: &str = "idempotency-replayed";
/// Maximum length of an idempotency key. A UUID needs 36 bytes.
const MAX_KEY_BYTES: usize = 255;

/// Idempotency keys of uploads in progress, at most one per connection. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct InFlightKeys(Arc<Mutex<HashSet<(UserId, String)>>>);

/// Reserves an idempotency key until dropped.
#[derive(Debug)]
pub struct KeyGuard {
    keys: InFlightKeys,
    entry: (UserId, String),
}

impl InFlightKeys {
    /// Reserves the request's idempotency key for `user`, if it has one.
    ///
    /// # Errors
    /// Fails if the key is malformed or another upload is using it.
    pub(crate) fn take(&self, headers: &HeaderMap, user: &UserId) -> Result<Option<KeyGuard>, ApiError> {
        let mut lines = headers.get_all(HEADER).iter();
        let Some(value) = lines.next() else { return Ok(None) };
        let key = value.to_str().ok().and_then(parse).filter(|_| lines.next().is_none());
        let key = key.ok_or_else(|| {
            ApiError::BadRequest(format!(
                "Idempotency-Key must be one string of 1 to {MAX_KEY_BYTES} printable ASCII characters, in double \
                 quotes if it has a space, comma, semicolon or escaped quote"
            ))
        })?;
        let entry = (user.clone(), key);
        if !self.0.lock().insert(entry.clone()) {
            return Err(ApiError::KeyAtWork);
        }
        Ok(Some(KeyGuard { keys: self.clone(), entry }))
    }

    pub(crate) fn is_taken(&self, user: &UserId, key: &str) -> bool {
        self.0.lock().contains(&(user.clone(), key.to_owned()))
    }
}

impl KeyGuard {
    pub(crate) fn key(&self) -> &str {
        &self.entry.1
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        self.keys.0.lock().remove(&self.entry);
    }
}

/// Parses a structured field string (RFC 9651, section 3.3.3). Also accepts the unquoted form that many clients send.
fn parse(value: &str) -> Option<String> {
    let value = value.trim();
    let key = match value.strip_prefix('"') {
        Some(quoted) => unquoted(quoted)?,
        None if value.contains(|c: char| c.is_whitespace() || "\",;".contains(c)) => return None,
        None => value.to_owned(),
    };
    (1..=MAX_KEY_BYTES).contains(&key.len()).then_some(key)
}

fn unquoted(quoted: &str) -> Option<String> {
    let mut key = String::new();
    let mut rest = quoted.chars();
    loop {
        match rest.next()? {
            '"' => return rest.as_str().is_empty().then_some(key),
            '\\' => key.push(rest.next().filter(|c| matches!(c, '"' | '\\'))?),
            c if c == ' ' || c.is_ascii_graphic() => key.push(c),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_quoted_and_unquoted_keys() {
        let uuid = "8e03978e-40d5-43dd-bc93-6894a57f9324";
        assert_eq!(parse(&format!("\"{uuid}\"")).as_deref(), Some(uuid));
        assert_eq!(parse(uuid).as_deref(), Some(uuid));
        assert_eq!(parse(" \"a \\\"b\\\\\" ").as_deref(), Some("a \"b\\"));
        for wrong in ["", "\"\"", "\"a", "\"a\"b", "a b", "a, b", "\"a\", \"b\"", "\"\\a\"", &"x".repeat(256)] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn key_is_reserved_until_dropped() {
        let keys = InFlightKeys::default();
        let headers = HeaderMap::from_iter([(HEADER.parse().unwrap(), "k".parse().unwrap())]);
        let (alice, bob) = ("alice".parse().unwrap(), "bob".parse().unwrap());
        let first = keys.take(&headers, &alice).unwrap();
        assert!(matches!(keys.take(&headers, &alice), Err(ApiError::KeyAtWork)));
        assert!(keys.take(&headers, &bob).unwrap().is_some(), "keys are scoped per user");
        drop(first);
        assert!(keys.take(&headers, &alice).unwrap().is_some());
        assert!(keys.take(&HeaderMap::new(), &alice).unwrap().is_none());
    }
}
