//! Tells apart the files in a listing that have the same name, as repeated uploads to `POST /files` do.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use grapevine_base::hint::Hint;
use grapevine_base::unicode::nfc;

/// A remark for each such file, by its ID. IDs sort by age.
pub(crate) struct Duplicates<'a>(BTreeMap<&'a str, &'static str>);

impl<'a> Duplicates<'a> {
    /// Takes the displayed name and the ID of each file.
    pub(crate) fn among(files: impl Iterator<Item = (String, &'a str)>) -> Self {
        let mut by_name: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (name, id) in files {
            by_name.entry(nfc(&name).into_owned()).or_default().insert(id);
        }
        let ranked = by_name.into_values().filter(|ids| ids.len() > 1).flat_map(|ids| ids.into_iter().enumerate());
        Self(ranked.map(|(rank, id)| (id, if rank == 0 { " (oldest)" } else { "" })).collect())
    }

    /// Returns the heading of the column of IDs, which is left out if every name is unique.
    pub(crate) fn heading(&self) -> &'static str {
        if self.0.is_empty() { "" } else { "ID" }
    }

    pub(crate) fn cell(&self, id: &str) -> String {
        self.0.get(id).map_or_default(|remark| format!("{id}{remark}"))
    }

    /// Says how to choose a file, if that is necessary.
    pub(crate) fn explain(&self, out: &mut impl Write) -> io::Result<()> {
        let Some((newest, _)) = self.0.last_key_value() else { return Ok(()) };
        writeln!(out, "Several files have the same name. Pushes, pulls and deployments use the oldest.")?;
        writeln!(out, "Choose one by its ID, as in {}", Hint::client("status").operand(newest))
    }
}
