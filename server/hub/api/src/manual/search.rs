//! Finds the sections that answer a question. The ranking is BM25, with more weight for headings and for guides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use super::files::File;
use super::markdown::{self, Section};
use super::vocabulary::{synonyms, terms};

pub(super) const MAX_QUERY_CHARS: usize = 200;
const MAX_HITS: usize = 20;
const EXCERPT_WORDS: usize = 36;
/// How much of an excerpt precedes the first match.
const LEAD_WORDS: usize = 8;

/// BM25's `k1`: how soon further occurrences of a term stop counting.
const SATURATION: f64 = 1.2;
/// BM25's `b`: how much the length of a section counts against it.
const LENGTH_WEIGHT: f64 = 0.5;
const USUAL_TERMS: f64 = 100.0;
/// A term's score in the text is below 1.
const HEADING_SCORE: f64 = 0.9;
const TITLE_SCORE: f64 = 0.6;
/// What a synonym counts, where the reader's own word counts 1.
const SYNONYM_WEIGHT: f64 = 0.9;

static INDEX: LazyLock<Vec<Entry>> = LazyLock::new(index);

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) address: &'static str,
    pub(super) title: String,
    pub(super) section: Section,
    in_title: BTreeSet<String>,
    in_heading: BTreeSet<String>,
    in_text: BTreeMap<String, f64>,
    text_terms: f64,
}

fn index() -> Vec<Entry> {
    let mut summaries = File::at("").map_or_default(markdown::summaries);
    let mut entries = Vec::new();
    for page in File::pages().filter(|page| !page.address().is_empty()) {
        let sections = markdown::sections(page);
        let title = sections.first().map_or_default(|first| first.heading.clone());

        for section in sections {
            let mut in_text = BTreeMap::new();
            for term in terms(&section.text) {
                *in_text.entry(term).or_insert(0.0) += 1.0;
            }
            // The index's summary extends the title of the first section only, so that a hit opens the page at its top.
            let summary = summaries.remove(page.address()).unwrap_or_default();
            entries.push(Entry {
                address: page.address(),
                in_title: terms(&title).into_iter().chain(terms(&summary)).collect(),
                in_heading: terms(&section.heading).into_iter().collect(),
                text_terms: in_text.values().sum(),
                in_text,
                title: title.clone(),
                section,
            });
        }
    }
    entries
}

/// Returns the best sections first.
pub(super) fn search(query: &str) -> Vec<&'static Entry> {
    let wanted: BTreeSet<_> = terms(query).into_iter().collect();
    let rarities: Vec<_> = wanted.iter().map(|term| (term, rarity(term))).collect();
    let all: f64 = rarities.iter().map(|(_, rarity)| rarity).sum();

    let mut hits = Vec::new();
    for entry in INDEX.iter() {
        let mut score = 0.0;
        let mut matched = 0.0;
        for (term, rarity) in rarities.iter().filter(|(term, _)| entry.has(term)) {
            score += rarity * entry.score(term);
            matched += rarity;
        }
        if matched > 0.0 {
            hits.push((score * matched / all * entry.weight(), entry));
        }
    }

    hits.sort_by(|a, b| b.0.total_cmp(&a.0));
    hits.into_iter().take(MAX_HITS).map(|(_, entry)| entry).collect()
}

/// Returns the inverse document frequency.
fn rarity(term: &str) -> f64 {
    let all: f64 = INDEX.iter().map(|_| 1.0).sum();
    let with_term: f64 = INDEX.iter().filter(|entry| entry.has(term)).map(|_| 1.0).sum();
    (all / (with_term + 1.0)).ln_1p()
}

impl Entry {
    fn has(&self, term: &str) -> bool {
        self.score(term) > 0.0
    }

    /// Only the best of a term and its synonyms counts, so that a word with many of them does not outweigh the others.
    fn score(&self, term: &str) -> f64 {
        synonyms(term).map(|other| SYNONYM_WEIGHT * self.exact_score(other)).fold(self.exact_score(term), f64::max)
    }

    fn exact_score(&self, term: &str) -> f64 {
        let count = self.in_text.get(term).copied().unwrap_or_default();
        let length = 1.0 - LENGTH_WEIGHT + LENGTH_WEIGHT * self.text_terms / USUAL_TERMS;
        let bonus = |terms: &BTreeSet<String>, score| if terms.contains(term) { score } else { 0.0 };
        count / (count + SATURATION * length)
            + bonus(&self.in_heading, HEADING_SCORE)
            + bonus(&self.in_title, TITLE_SCORE)
    }

    /// Most readers want to do something, and few want the design or the history.
    fn weight(&self) -> f64 {
        match self.address.split('/').next() {
            Some("start" | "guides") => 1.0,
            Some("operate") => 0.9,
            Some("reference") => 0.8,
            Some("internals") => 0.5,
            _ => 0.3,
        }
    }

    /// Returns the words around the first match of `query`, each with whether it matches.
    pub(super) fn excerpt(&self, query: &str) -> Vec<(&str, bool)> {
        let asked = terms(query);
        let wanted: Vec<_> =
            asked.iter().flat_map(|term| synonyms(term).map(str::to_owned).chain([term.clone()])).collect();
        let matches = |word: &str| terms(word).iter().any(|term| wanted.contains(term));
        let words: Vec<_> = self.section.text.split_whitespace().collect();

        // A matching heading is about the query from its first word on.
        let is_topic = wanted.iter().any(|term| self.in_heading.contains(term));
        let first = words.iter().position(|word| is_topic || matches(word)).unwrap_or_default();
        let start = first.saturating_sub(LEAD_WORDS);

        let mut excerpt = Vec::from_iter((start > 0).then_some(("…", false)));
        excerpt.extend(words.iter().skip(start).take(EXCERPT_WORDS).map(|word| (*word, matches(word))));
        excerpt.extend((start + EXCERPT_WORDS < words.len()).then_some(("…", false)));
        excerpt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everyday_questions_find_their_page_first() {
        let mut missed = Vec::new();
        for (question, address) in [
            ("rollback", "guides/roll-back"),
            ("How do I roll back?", "guides/roll-back"),
            ("reboot a machine", "guides/machines"),
            ("deploy from GitHub Actions", "guides/ci"),
            ("upload a file with curl", "guides/curl"),
            ("exit status", "reference/states"),
            ("publish a secret", "guides/secrets"),
            ("backup", "operate/backup"),
            ("restart a service", "guides/status"),
            ("the server is down", "operate/incidents"),
            ("canary", "guides/release"),
            ("disk_full", "operate/troubleshooting"),
            ("add a new machine", "guides/machines"),
            ("view application logs", "guides/status"),
            ("firewall ports", "operate/network"),
            ("django", "guides/django"),
            ("undo a release", "guides/roll-back"),
            ("decommission a host", "guides/machines"),
            ("pin", "guides/pin"),
            ("pinning a version", "guides/pin"),
            ("keep one host on the old release", "guides/pin"),
            ("staging", "guides/environments"),
            ("different config for staging and prod", "guides/environments"),
            ("change the database password", "guides/rotate-a-secret"),
            ("API key rotation", "guides/rotate-a-secret"),
            ("migrate", "guides/migrations"),
            ("run db migrations", "guides/migrations"),
            ("ExecStartPre", "guides/migrations"),
            ("upgrade all machines", "guides/upgrade-the-fleet"),
            ("update Grapevine on every host", "guides/upgrade-the-fleet"),
            ("log in", "guides/team"),
            ("sign in", "guides/team"),
            ("permission", "guides/team"),
            ("invite a colleague", "guides/team"),
            ("freeze", "guides/lock"),
            ("unfreeze", "guides/lock"),
            ("code freeze", "guides/lock"),
            ("who deployed this", "guides/who-deployed"),
            ("which git sha is running", "guides/who-deployed"),
            ("node", "guides/node"),
            ("rotate the CA key", "operate/security"),
            ("forgot my password", "guides/team"),
            ("sign in with Google", "guides/team"),
            ("cancel a running deploy", "guides/release"),
            ("where do I put API keys", "guides/secrets"),
            ("skip one server during deploy", "guides/machines"),
            ("forget a machine", "reference/commands"),
            ("stop new releases", "guides/lock"),
            ("add a user", "guides/team"),
            ("permission denied", "guides/team"),
            ("block deployments over the holidays", "guides/lock"),
        ] {
            let found: Vec<_> = search(question).iter().take(3).map(|it| (it.address, &it.section.anchor)).collect();
            if found.first().is_none_or(|first| first.0 != address) {
                missed.push(format!("{question}: {found:?}"));
            }
        }
        assert_eq!(missed, [""; 0]);
    }

    #[test]
    fn excerpt_marks_a_synonym() {
        let excerpt = search("undo")[0].excerpt("undo");
        assert!(excerpt.contains(&("rollback", true)), "{excerpt:?}");
    }

    #[test]
    fn unknown_words_and_fillers_find_nothing() {
        for query in ["", "how do I", "xyzzy", "?!"] {
            assert!(search(query).is_empty(), "{query}");
        }
    }
}
