//! Reads the keys of a table one by one, so that each error names its key.

use toml::{Table, Value};

/// A table, and the keys that have been asked for.
#[derive(Debug, Default)]
pub(super) struct Keys {
    rest: Table,
    known: Vec<&'static str>,
}

impl Keys {
    pub(super) fn new(table: Table) -> Self {
        Self { rest: table, known: Vec::new() }
    }

    /// Ignores the case of the key, and takes `_` for `-`.
    pub(super) fn peek(&self, key: &str) -> Option<(&String, &Value)> {
        self.rest.iter().find(|(spelling, _)| spelling.replace('_', "-").eq_ignore_ascii_case(key))
    }

    pub(super) fn take<T>(
        &mut self,
        key: &'static str,
        parse: impl FnOnce(&Value) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        if !self.known.contains(&key) {
            self.known.push(key);
        }
        let spelling = self.peek(key).map(|(spelling, _)| spelling.clone());
        let value = spelling.and_then(|spelling| self.rest.remove(&spelling));
        if self.peek(key).is_some() {
            return Err(format!("{key}: the table has this key twice, in different spellings"));
        }
        value.map(|value| parse(&value).map_err(|reason| format!("{key}: {reason}"))).transpose()
    }

    /// Fails if the table has a key that has not been asked for.
    pub(super) fn finish(self) -> Result<(), String> {
        let Some(key) = self.rest.keys().next() else { return Ok(()) };
        Err(format!("unknown key {key:?}; the keys are {}", self.known.join(", ")))
    }
}
