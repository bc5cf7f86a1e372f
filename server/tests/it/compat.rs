//! Compatibility with release 0.1.0, checked against `tests/fixtures/0.1.0`.

mod data_dirs;
mod surface;

use std::path::{Path, PathBuf};

use serde_json::Value;

fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.1.0").join(name)
}

fn read_fixture(name: &str) -> String {
    std::fs::read_to_string(fixture_path(name)).unwrap()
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
