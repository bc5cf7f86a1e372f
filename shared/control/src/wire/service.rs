//! The services that a machine reports, and their form in the REST API.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use shared::wire::status::NameKey;
use utoipa::ToSchema;

/// A deployment's place in a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The same for all deployments of the machine that share a turn.
    pub group: NameKey,
    /// `None` for a `[[peer.deploy]]` table.
    pub service: Option<String>,
    /// The service's policy, in JSON.
    pub policy: Option<String>,
    pub presence: Presence,
    /// The first names in `after`.
    pub after: Vec<NameKey>,
    /// For a fleet configuration, the first names that it has taken off the machine.
    pub omitted: Vec<String>,
    /// Whether `drain` has begun, and `undrain` has yet to succeed.
    #[serde(default)]
    pub is_drained: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    #[default]
    Serving,
    /// The service has never started, and lacks a name.
    Incomplete,
    /// The deployment is no longer defined, and has yet to leave a candidate or to undrain.
    Leaving,
}

/// A `[[peer.service]]` table on a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceOut {
    pub name: String,
    /// Its names, each as `OWNER/NAME`.
    pub deployments: Vec<String>,
}

/// Reads a list at the end of a message, which older peers do not send.
pub(super) fn appended<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    let mut has_begun = false;
    let read = deserializer.deserialize_seq(List(&mut has_begun, PhantomData));
    if has_begun { read } else { Ok(Vec::new()) }
}

/// Notes that the list is there, so that a damaged one is not taken for an absent one.
struct List<'a, T>(&'a mut bool, PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for List<'_, T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
        *self.0 = true;
        Vec::deserialize(SeqAccessDeserializer::new(items))
    }
}
