//! Keeps a table's rows in place while the user works with it.

use std::collections::BTreeMap;

use leptos::prelude::*;

/// The keys of the rows, in the order in which they were last shown.
#[derive(Clone, Copy)]
pub(crate) struct RowOrder {
    table: &'static str,
    shown: StoredValue<Vec<String>>,
}

impl RowOrder {
    /// `table` is a CSS selector.
    pub(crate) fn of(table: &'static str) -> Self {
        Self { table, shown: StoredValue::default() }
    }

    /// Restores the previous order while the table has the pointer or the focus. New rows then come last.
    pub(crate) fn apply<T>(self, rows: &mut [T], key: impl Fn(&T) -> String) {
        let in_use = document().query_selector(&format!("{}:is(:hover, :focus-within)", self.table));
        if matches!(in_use, Ok(Some(_))) {
            self.shown.with_value(|shown| {
                let places: BTreeMap<_, _> = shown.iter().zip(0_usize..).collect();
                rows.sort_by_cached_key(|row| places.get(&key(row)).copied().unwrap_or(usize::MAX));
            });
        }
        self.shown.set_value(rows.iter().map(key).collect());
    }
}
