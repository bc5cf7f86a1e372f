//! The labels in a machine's certificate, and the selector of a confidential name.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::format::{printable, truncated};

/// Maximum length of a comma-separated list. It keeps a server's certificate within the limit of signed updates.
pub const MAX_BYTES: usize = 256;

/// A set of `key=value` pairs. As a selector, it matches the machines that have all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Labels(BTreeSet<String>);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error("\"{0}\" is not a label; use KEY=VALUE with letters, digits, `.`, `_` and `-`, such as role=db,env=prod")]
    Malformed(String),
    #[error("the labels are longer than {MAX_BYTES} bytes in total")]
    TooLong,
}

impl Labels {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    pub fn has_all(&self, selector: &Self) -> bool {
        self.0.is_superset(&selector.0)
    }

    /// Explains why a machine with these labels may not read a name, unless it may.
    pub fn exclusion(&self, readers: &Self) -> Option<String> {
        let missing = Self(&readers.0 - &self.0);
        let noun = if missing.0.len() == 1 { "label" } else { "labels" };
        (!missing.is_empty()).then(|| format!("not a reader: the machine lacks the {noun} {missing}"))
    }

    /// # Errors
    /// Fails if the result exceeds [`MAX_BYTES`].
    pub fn union<'a>(sets: impl IntoIterator<Item = &'a Self>) -> Result<Self, LabelError> {
        Self::try_from(sets.into_iter().flat_map(|set| &set.0).cloned().collect::<Vec<_>>())
    }
}

impl TryFrom<Vec<String>> for Labels {
    type Error = LabelError;

    fn try_from(labels: Vec<String>) -> Result<Self, LabelError> {
        let labels = Self(labels.iter().map(|label| normalise(label)).collect::<Result<_, _>>()?);
        if labels.to_string().len() > MAX_BYTES { Err(LabelError::TooLong) } else { Ok(labels) }
    }
}

fn normalise(label: &str) -> Result<String, LabelError> {
    let is_word = |word: &&str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    let pair = label.split_once('=').map(|(key, value)| [key.trim(), value.trim()]);
    let pair = pair.filter(|pair| pair.iter().all(is_word));
    let malformed = || LabelError::Malformed(printable(truncated(label.trim(), MAX_BYTES)));
    Ok(pair.ok_or_else(malformed)?.join("=").to_ascii_lowercase())
}

impl FromStr for Labels {
    type Err = LabelError;

    /// Requires at least one label, so that an unset shell variable never selects every machine.
    fn from_str(text: &str) -> Result<Self, LabelError> {
        Self::try_from(text.trim_start_matches('\u{feff}').split(',').map(str::to_owned).collect::<Vec<_>>())
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().collect::<Vec<_>>().join(","))
    }
}

/// A record together with the labels of its machine or invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labelled<T> {
    #[serde(flatten)]
    pub record: T,
    #[serde(default)]
    pub labels: Labels,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_variations_give_the_same_labels() {
        for text in ["env=prod,role=db", "\u{feff}Role=DB, env = prod\r\n", "role=db,env=prod,role=db"] {
            assert_eq!(text.parse::<Labels>().unwrap().to_string(), "env=prod,role=db", "{text:?}");
        }
    }

    #[test]
    fn malformed_selector_never_becomes_a_wider_one() {
        for text in ["", " ", ",", "role", "role=", "=db", "role=db,", "role=db env=prod", "role!=db", "a=*", "a=b=c"] {
            assert!(matches!(text.parse::<Labels>(), Err(LabelError::Malformed(_))), "{text:?}");
        }
        assert_eq!(format!("a={}", "b".repeat(MAX_BYTES)).parse::<Labels>(), Err(LabelError::TooLong));
    }

    #[test]
    fn exclusion_names_the_missing_labels() {
        let [own, readers] = ["env=prod,role=web", "env=prod,role=db"].map(|text| text.parse::<Labels>().unwrap());
        assert_eq!(own.exclusion(&readers).unwrap(), "not a reader: the machine lacks the label role=db");
        assert_eq!(own.exclusion(&"role=web".parse().unwrap()), None);
    }
}
