//! Finds the line on which a key of the configuration file is set.

use std::collections::BTreeMap;
use std::path::Path;

use grapevine_base::text;
use toml::de::{DeTable, DeValue};

use crate::config::keys::{dotted, normalise};

/// No valid key is longer. Each key repeats its parent, so the children of a long one could fill the memory.
const MAX_KEY_BYTES: usize = 128;

/// Line numbers by dotted key. An item of an array has its index as the key, as in `peer.deploy.0.path`.
#[derive(Debug, Clone, Default)]
pub(super) struct Lines(BTreeMap<String, usize>);

impl Lines {
    pub(super) fn new(text: &str) -> Self {
        let breaks: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
        let mut lines = Self::default();
        if let Ok(document) = DeTable::parse(text) {
            lines.add_children("", &DeValue::Table(document.into_inner()), &breaks);
        }
        lines
    }

    /// Reads the file again. Finds no lines in a pipe, which can be read only once.
    pub(super) fn read(path: &Path) -> Self {
        Self::new(&path.is_file().then(|| text::read(path).ok()).flatten().unwrap_or_default())
    }

    fn add_children(&mut self, parent: &str, value: &DeValue<'_>, breaks: &[usize]) {
        let keys = value.as_table().into_iter().flatten();
        let keys = keys.map(|(key, child)| (key.get_ref().to_string(), key.span(), child));
        let items = value.as_array().into_iter().flatten().enumerate();
        for (key, span, child) in keys.chain(items.map(|(index, item)| (index.to_string(), item.span(), item))) {
            let key = dotted(parent, &key);
            if key.len() <= MAX_KEY_BYTES {
                self.add_children(&key, child.get_ref(), breaks);
            }
            self.0.insert(key, breaks.partition_point(|at| *at < span.start) + 1);
        }
    }

    /// Formats the place of `key` in the file at `path`, such as `grapevine.toml at line 3`.
    pub(super) fn place(&self, path: &Path, key: &str) -> String {
        let line = self.0.get(key).map_or_default(|line| format!(" at line {line}"));
        format!("{}{line}", path.display())
    }

    /// Narrows the key of a table to the key inside it that `reason` blames, as `KEY: …` or `unknown key "KEY"`.
    pub(super) fn blamed<'a>(&'a self, table: &'a str, reason: &str) -> &'a str {
        let is_blamed = |key: &str| {
            reason.split_once(':').is_some_and(|(blamed, _)| normalise(blamed) == normalise(key))
                || reason.starts_with(&format!("unknown key {key:?}"))
        };
        let prefix = format!("{table}.");
        let keys = self.0.range(prefix.clone()..).map(|(key, _)| key.as_str());
        let key = keys.map_while(|key| Some((key, key.strip_prefix(&prefix)?))).find(|(_, inner)| is_blamed(inner));
        // The key may be a table itself.
        key.map_or(table, |(key, _)| self.blamed(key, reason.split_once(": ").map_or("", |(_, inner)| inner)))
    }
}
