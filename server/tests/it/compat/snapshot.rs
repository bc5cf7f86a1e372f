//! Lists of the last release's interfaces, stored in fixtures whose lines have the form `subject: item item ...`.

use std::collections::BTreeSet;

use super::V0_7;

/// Pairs of a subject, such as a command or route, and one of its items, such as a flag or parameter.
pub(super) type Surface = BTreeSet<(String, String)>;

pub(super) struct Snapshot {
    name: String,
    /// In the order of the file.
    pub(super) entries: Vec<(String, String)>,
}

impl Snapshot {
    pub(super) fn of(fixture: &str) -> Self {
        let name = format!("{}/{fixture}", V0_7.0);
        let mut entries = Vec::new();
        for line in V0_7.read(fixture).lines() {
            let (subject, items) = line.split_once(": ").unwrap();
            entries.extend(items.split(' ').map(|item| (subject.to_owned(), item.to_owned())));
        }
        assert!(!entries.is_empty(), "{name} is empty");
        Self { name, entries }
    }

    pub(super) fn subjects(&self) -> Vec<&str> {
        let mut subjects: Vec<_> = self.entries.iter().map(|(subject, _)| subject.as_str()).collect();
        subjects.dedup();
        subjects
    }

    pub(super) fn items(&self, subject: &str) -> Vec<&str> {
        let entries = self.entries.iter().filter(|entry| entry.0 == subject);
        let items: Vec<_> = entries.map(|(_, item)| item.as_str()).collect();
        assert!(!items.is_empty(), "{} does not list {subject}", self.name);
        items
    }

    pub(super) fn assert_nothing_removed(&self, current: &Surface) {
        let removed: Vec<_> = self.entries.iter().filter(|entry| !current.contains(entry)).collect();
        assert!(removed.is_empty(), "entries of {} no longer exist: {removed:#?}", self.name);
    }
}

pub(super) fn add(surface: &mut Surface, subject: &str, items: impl IntoIterator<Item = String>) {
    surface.extend(items.into_iter().map(|item| (subject.to_owned(), item)));
}

#[test]
#[should_panic(expected = "0.7.0/routes.txt no longer exist")]
fn a_removed_entry_is_reported() {
    let snapshot = Snapshot::of("routes.txt");
    snapshot.assert_nothing_removed(&snapshot.entries.iter().skip(1).cloned().collect());
}
