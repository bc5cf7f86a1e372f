//! Checks against `tests/fixtures` that the data of every release opens, and that the interfaces of the last one remain.

mod command_line;
mod data_dirs;
mod deployments;
mod https;
mod installation;
mod installer;
mod notifications;
mod output;
mod postgres;
mod reloads;
mod rollouts;
mod services;
mod slots;
mod snapshot;
mod surface;
mod turns;
mod variables;

use std::path::{Path, PathBuf};

use serde_json::Value;

/// A version, which is also the name of its fixture directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Release(&'static str);

const V0_1: Release = Release("0.1.0");
const V0_2: Release = Release("0.2.0");
const V0_3: Release = Release("0.3.0");
const V0_4: Release = Release("0.4.0");
const V0_5: Release = Release("0.5.0");
const V0_6: Release = Release("0.6.0");
const V0_7: Release = Release("0.7.0");
const RELEASES: [Release; 7] = [V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, V0_7];

const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging");

impl Release {
    /// Returns the releases that have the fixture `name`.
    fn having(name: &str) -> Vec<Self> {
        let releases: Vec<_> = RELEASES.into_iter().filter(|release| release.path(name).exists()).collect();
        assert!(!releases.is_empty(), "no release has {name}");
        releases
    }

    fn path(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(self.0).join(name)
    }

    fn read(self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }
}

/// Asserts that `actual` equals `expected`, except that its objects may have additional fields.
fn assert_contains(actual: &Value, expected: &Value, location: &str) {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            for (name, field) in expected {
                assert!(actual.contains_key(name), "{location}.{name} is missing");
                assert_contains(&actual[name], field, &format!("{location}.{name}"));
            }
        }
        (Value::Array(actual), Value::Array(expected)) if actual.len() == expected.len() => {
            for (index, element) in expected.iter().enumerate() {
                assert_contains(&actual[index], element, &format!("{location}[{index}]"));
            }
        }
        _ => assert_eq!(actual, expected, "{location}"),
    }
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
