//! Notes and differences as text that is safe to show, for terminals and the dashboard alike.

use shared::format::{bytes, counted, listed, printable};
use shared::wire::names::{EntryKind, EntryOut};

use crate::wire::releases::{ChangeOut, DiffOut, Note, Origin};

impl Note {
    /// Returns the first line of the message, after the marks of a rollback or promotion and of a set.
    pub fn subject(&self) -> String {
        let companions: Vec<_> = self.with.iter().map(|it| format!("{} v{}", it.name, it.version)).collect();
        self.subject_with(&companions)
    }

    /// Leaves out the versions of a set, because later pushes take the numbers of aborted candidates.
    pub fn subject_of_aborted(&self) -> String {
        let companions: Vec<_> = self.with.iter().map(|it| it.name.clone()).collect();
        self.subject_with(&companions)
    }

    fn subject_with(&self, companions: &[String]) -> String {
        let mark = self.origin.as_ref().map(|origin| match origin {
            Origin::Rollback { version } => format!("(rollback to v{version})"),
            Origin::Promotion { name, version } => format!("(promoted from {name} v{version})"),
        });
        let set = (!companions.is_empty()).then(|| format!("(with {})", listed(companions)));
        // Quotes keep a message from passing for a mark.
        let quote = |line: &str| if line.starts_with('(') { format!("\"{line}\"") } else { line.to_owned() };
        let line = self.message.as_ref().and_then(|message| message.lines().next()).map(quote);
        printable(&[mark, set, line].into_iter().flatten().collect::<Vec<_>>().join(" "))
    }
}

impl DiffOut {
    /// Returns the counts, such as `1 added, 2 changed`.
    pub fn summary(&self) -> String {
        let counts = [(self.added, "added"), (self.removed, "removed"), (self.changed, "changed")];
        let counts: Vec<_> =
            counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect();
        if counts.is_empty() { "no changes".to_owned() } else { counts.join(", ") }
    }

    /// Returns a last line, if not every change is shown in full.
    pub fn omission(&self) -> Option<String> {
        let omitted = (self.added + self.removed + self.changed).saturating_sub(self.changes.len() as u64);
        let changes = (omitted > 0).then(|| counted(omitted, "more change"));
        let lines = self.patches_omitted.then(|| "the lines of the later files".to_owned());
        let parts: Vec<_> = [lines, changes].into_iter().flatten().collect();
        (!parts.is_empty()).then(|| format!("… omitted: {}", parts.join(", and ")))
    }
}

impl ChangeOut {
    /// Returns what happened, the path, and any details in parentheses after a space.
    pub fn headline(&self) -> (&'static str, String, String) {
        let (verb, entry, details) = match (&self.before, &self.after) {
            (Some(old), Some(new)) => {
                let is_new_data = self.patch.as_deref() != Some("") || old.kind != new.kind;
                let data = is_new_data.then(|| format!("{} -> {}", content(old), content(new)));
                let is_new_mode = old.mode != new.mode && old.kind == new.kind;
                let mode = is_new_mode.then(|| format!("mode {} -> {}", old.mode, new.mode));
                ("changed", new, format!(" ({})", [data, mode].into_iter().flatten().collect::<Vec<_>>().join(", ")))
            }
            (None, Some(new)) => ("added", new, format!(" ({}, mode {})", content(new), new.mode)),
            (Some(old), None) => ("removed", old, String::new()),
            (None, None) => return Default::default(),
        };
        let path = match entry.kind {
            EntryKind::Directory if entry.path.is_empty() => "./".to_owned(),
            EntryKind::Directory => format!("{}/", entry.path),
            EntryKind::File | EntryKind::Symlink => entry.path.clone(),
        };
        (verb, printable(&path), printable(&details))
    }

    /// Returns the lines of the patch. Tabs are kept, and a carriage return shows as `^M`.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.patch.iter().flat_map(|patch| patch.split_terminator('\n')).map(|line| {
            line.split('\t').map(|part| printable(&part.replace('\r', "^M"))).collect::<Vec<_>>().join("\t")
        })
    }
}

fn content(entry: &EntryOut) -> String {
    match (&entry.target, entry.kind) {
        (Some(target), _) => format!("symlink to {target}"),
        (None, EntryKind::Directory) => "directory".to_owned(),
        (None, _) => bytes(entry.size_bytes),
    }
}
