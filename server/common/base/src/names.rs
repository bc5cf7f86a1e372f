//! The names under which files are published and deployed.

use std::fmt;
use std::str::FromStr;

use shared::ids::UserId;
use shared::wire::status::NameKey;
use shared::wire::update::{FileUpdate, MAX_NAME_BYTES};

use crate::unicode::{nfc, nfd};

/// Bidirectional control characters (Unicode Standard Annex 9, section 2), which can disguise a file's extension.
/// Right-to-left scripts do not need them.
const BIDI_CONTROLS: [char; 9] =
    ['\u{202a}', '\u{202b}', '\u{202c}', '\u{202d}', '\u{202e}', '\u{2066}', '\u{2067}', '\u{2068}', '\u{2069}'];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("the file name is longer than {MAX_NAME_BYTES} bytes")]
    TooLong,
    #[error("the file name contains control characters")]
    Control,
    #[error("a name must be like web/nginx, without empty, `.` or `..` segments and without a slash at either end")]
    Segment,
    #[error("expected OWNER/NAME, where OWNER is the user who publishes the name")]
    NoOwner,
}

/// Checks the rules that apply to every uploaded file's name.
///
/// # Errors
/// Fails if the name is too long or contains control characters.
pub fn check_file_name(name: &str) -> Result<(), NameError> {
    if name.len() > MAX_NAME_BYTES {
        Err(NameError::TooLong)
    } else if name.chars().any(|c| c.is_control() || BIDI_CONTROLS.contains(&c)) {
        Err(NameError::Control)
    } else {
        Ok(())
    }
}

/// A file name in composed Unicode that survives being a URL path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(String);

impl Name {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the form in which `POST /files` may have stored the name, for example from macOS.
    pub fn decomposed(&self) -> String {
        nfd(&self.0)
    }

    pub fn last_segment(&self) -> &str {
        self.0.rsplit('/').next().unwrap_or_default()
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let name = nfc(text);
        check_file_name(&name)?;
        if name.split('/').any(|segment| ["", ".", ".."].contains(&segment)) {
            return Err(NameError::Segment);
        }
        Ok(Self(name.into_owned()))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// `OWNER/NAME`. The owner ends at the first slash, so the user `ci/web` cannot publish the name `web/nginx` of `ci`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct QualifiedName {
    pub owner: UserId,
    pub name: Name,
}

impl QualifiedName {
    pub fn matches(&self, update: &FileUpdate) -> bool {
        update.owner.as_ref() == Some(&self.owner) && nfc(&update.name) == self.name.as_str()
    }

    pub fn key(&self) -> NameKey {
        name_key(&self.owner, self.name.as_str())
    }
}

/// Returns the key by which a status report lists a deployed name.
pub fn name_key(owner: &UserId, name: &str) -> NameKey {
    NameKey::new(owner, &nfc(name))
}

impl FromStr for QualifiedName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let (owner, name) = text.split_once('/').ok_or(NameError::NoOwner)?;
        Ok(Self { owner: owner.parse().map_err(|_invalid| NameError::NoOwner)?, name: name.parse()? })
    }
}

impl fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.name)
    }
}

#[cfg(test)]
mod tests {
    use shared::hybrid_clock::Stamp;
    use shared::ids::{PeerId, Version};

    use super::*;

    #[test]
    fn names_that_a_url_would_change_are_rejected() {
        for name in ["", "/a", "a/", "a//b", "a/./b", "../a"] {
            assert_eq!(name.parse::<Name>(), Err(NameError::Segment), "{name}");
        }
        assert_eq!("a\nb".parse::<Name>(), Err(NameError::Control));
        assert_eq!("a".repeat(MAX_NAME_BYTES + 1).parse::<Name>(), Err(NameError::TooLong));
        assert_eq!("web/.cafe\u{301} ?#%".parse::<Name>().unwrap().as_str(), "web/.caf\u{e9} ?#%");
    }

    #[test]
    fn owner_with_a_slash_cannot_impersonate_another() {
        let deployed: QualifiedName = "ci/web/caf\u{e9}".parse().unwrap();
        for (owner, name, matches) in [("ci", "web/cafe\u{301}", true), ("ci/web", "caf\u{e9}", false)] {
            let (owner, name): (UserId, _) = (owner.parse().unwrap(), name.to_owned());
            assert_eq!(name_key(&owner, &name) == deployed.key(), matches);
            let bare = FileUpdate::injected("f".parse().unwrap(), Version(1), Stamp(1), PeerId([1; 32]));
            assert_eq!(deployed.matches(&FileUpdate { owner: Some(owner), name, ..bare }), matches);
        }
    }
}
