//! Finds the sections that answer a question. The ranking is BM25, with more weight for headings and for guides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use super::files::File;
use super::markdown::{self, Section};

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

/// Words that make a question of a topic.
const FILLERS: &str =
    "a an and are can do does for from how i in is it mean my of on the to what when where which why with";
/// "Roll back" and "rollback" are one term, as are "back up" and "backup".
const PARTICLES: [&str; 4] = ["back", "out", "over", "up"];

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
    let mut entries = Vec::new();
    for page in File::pages().filter(|page| !page.address().is_empty()) {
        let sections = markdown::sections(page);
        let title = sections.first().map_or_default(|first| first.heading.clone());

        for section in sections {
            let mut in_text = BTreeMap::new();
            for term in terms(&section.text) {
                *in_text.entry(term).or_insert(0.0) += 1.0;
            }
            entries.push(Entry {
                address: page.address(),
                in_title: terms(&title).into_iter().collect(),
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
        self.in_text.contains_key(term) || self.in_heading.contains(term) || self.in_title.contains(term)
    }

    fn score(&self, term: &str) -> f64 {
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
        let wanted = terms(query);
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

fn terms(text: &str) -> Vec<String> {
    let text = text.to_lowercase();
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());

    let mut terms: Vec<String> = Vec::new();
    for word in words.filter(|word| !FILLERS.split(' ').any(|filler| filler == *word)) {
        let compound = if PARTICLES.contains(&word) { terms.last().map(|verb| format!("{verb}{word}")) } else { None };
        terms.push(stem(word).to_owned());
        terms.extend(compound);
    }
    terms
}

/// Removes the endings in which "release", "releases", "released" and "releasing" differ.
fn stem(word: &str) -> &str {
    let stems = ["ing", "ies", "ied", "ed", "es", "e", "y"].into_iter().filter_map(|ending| word.strip_suffix(ending));
    let singular = word.strip_suffix('s').filter(|rest| !rest.ends_with('s')).map(|rest| rest.trim_end_matches('y'));
    stems.chain(singular).find(|stem| stem.len() >= 3).unwrap_or(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_of_a_word_are_one_term() {
        for forms in ["release Releases released RELEASING", "policy policies", "deploy deploys", "process processes"] {
            assert_eq!(BTreeSet::from_iter(terms(forms)).len(), 1, "{:?}", terms(forms));
        }
        assert!(terms("rolled back").contains(&terms("rollbacks")[0]));
    }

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
        ] {
            let found: Vec<_> = search(question).iter().take(3).map(|it| (it.address, &it.section.anchor)).collect();
            if found[0].0 != address {
                missed.push(format!("{question}: {found:?}"));
            }
        }
        assert_eq!(missed, [""; 0]);
    }

    #[test]
    fn unknown_words_and_fillers_find_nothing() {
        for query in ["", "how do I", "xyzzy", "?!"] {
            assert!(search(query).is_empty(), "{query}");
        }
    }
}
