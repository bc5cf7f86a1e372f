//! Reduces text to the terms that a search compares, and knows the manual's words for those that readers bring.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// Words that make a question of a topic.
const FILLERS: &str = "a an and are can do does for from how i in is it me mean my of on our should the to we what when \
    where which why with your there this that get go need want use during while be";
/// "Roll back" and "rollback" are one term, as are "back up" and "backup".
const PARTICLES: [&str; 4] = ["back", "out", "over", "up"];
/// Verbs that mean something else with these words: to log in has nothing to do with logs.
const PHRASES: [(&str, &str, &str); 5] = [
    ("log", "in", "login"),
    ("log", "into", "login"),
    ("sign", "in", "login"),
    ("sign", "into", "login"),
    ("sign", "on", "login"),
];
/// Staging is not a form of a rollout's stage.
const UNINFLECTED: [&str; 1] = ["staging"];

/// A query with a word on the left also finds the words on the right.
const SYNONYMS: &[(&str, &str)] = &[
    ("login signin logon authenticate", "login teammate"),
    ("permission privilege rbac acl authorize authorise allow", "access grant"),
    ("access", "grant"),
    ("colleague coworker developer team user someone person people", "teammate"),
    ("invite onboard", "add teammate"),
    ("freeze frozen moratorium", "freeze lock"),
    ("unfreeze thaw", "unlock freeze"),
    ("sha revision git", "commit"),
    ("audit blame", "who history"),
    ("pin skip exclude", "hold"),
    ("cancel stop halt interrupt", "abort"),
    ("deploy deployment ship", "release rollout"),
    ("forgot forget", "forgotten lost"),
    ("google okta oidc oauth saml ldap", "sso"),
    ("denied forbidden unauthorized unauthorised", "access grant"),
    ("block prevent holiday weekend", "freeze"),
    ("put store save", "publish"),
    ("app application", "service"),
    ("downtime", "outage drain"),
    ("old previous earlier", "older"),
    ("undo revert", "rollback"),
    ("password credential", "secret"),
    ("rotation renew leak", "rotate"),
    ("migrate schema", "migration"),
    ("db", "database"),
    ("prod", "production"),
    ("env", "environment"),
    ("config", "configuration configure settings"),
    ("update", "upgrade"),
    ("host vm server box instance", "machine"),
    ("pipeline", "ci"),
    ("delete decommission", "remove"),
];

static SYNONYMS_BY_TERM: LazyLock<BTreeMap<String, BTreeSet<String>>> = LazyLock::new(|| {
    let mut table = BTreeMap::<_, BTreeSet<_>>::new();
    for (asked, written) in SYNONYMS {
        for term in terms(asked) {
            table.entry(term).or_default().extend(terms(written));
        }
    }
    table
});

/// Returns the terms that the manual may have in place of `term`.
pub(super) fn synonyms(term: &str) -> impl Iterator<Item = &'static str> + use<> {
    SYNONYMS_BY_TERM.get(term).into_iter().flatten().map(String::as_str)
}

pub(super) fn terms(text: &str) -> Vec<String> {
    let text = text.to_lowercase();
    let mut words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).peekable();

    let mut terms: Vec<String> = Vec::new();
    while let Some(word) = words.next() {
        let phrase = PHRASES.iter().find(|(verb, next, _)| words.peek() == Some(next) && stem(word) == *verb);
        if let Some((.., term)) = phrase {
            words.next();
            terms.push((*term).to_owned());
        } else if !FILLERS.split(' ').any(|filler| filler == word) {
            let compound = terms.last().filter(|_| PARTICLES.contains(&word)).map(|verb| format!("{verb}{word}"));
            terms.push(stem(word).to_owned());
            terms.extend(compound);
        }
    }
    terms
}

/// Removes the endings in which "release", "releases", "released" and "releasing" differ.
fn stem(word: &str) -> &str {
    if UNINFLECTED.contains(&word) {
        return word;
    }
    let stems = ["ing", "ies", "ied", "ed", "es", "e", "y"].into_iter().filter_map(|ending| word.strip_suffix(ending));
    let singular = word.strip_suffix('s').filter(|rest| !rest.ends_with('s'));
    let singular = singular.into_iter().flat_map(|rest| [rest.trim_end_matches('y'), rest]);
    stems.map(undouble).chain(singular).find(|stem| stem.len() >= 3).unwrap_or(word)
}

/// Removes the consonant that an ending has doubled, as in "pinned".
fn undouble(stem: &str) -> &str {
    let is_doubled = ["gg", "nn", "pp", "tt"].iter().any(|pair| stem.ends_with(pair));
    stem.get(..stem.len().saturating_sub(1)).filter(|_| is_doubled).unwrap_or(stem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_of_a_word_are_one_term() {
        for forms in [
            "release Releases released RELEASING",
            "policy policies",
            "deploy deploys",
            "key keys",
            "process processes",
            "pin pins pinned pinning",
            "add added",
            "login, log in, Sign-in, logging in, signed into",
        ] {
            assert_eq!(BTreeSet::from_iter(terms(forms)).len(), 1, "{:?}", terms(forms));
        }
        assert!(terms("rolled back").contains(&terms("rollbacks")[0]));
    }

    #[test]
    fn similar_words_with_another_meaning_stay_apart() {
        assert_ne!(terms("staging"), terms("stages"));
        assert!(!terms("log in").contains(&terms("logs")[0]));
    }

    #[test]
    fn synonyms_apply_to_every_form_and_in_one_direction() {
        let leads_to = |asked, written| synonyms(&terms(asked)[0]).any(|term| term == terms(written)[0]);
        for (asked, written) in [("freezing", "locked"), ("Permissions", "grant"), ("sign in", "teammates")] {
            assert!(leads_to(asked, written), "{asked}");
            assert!(!leads_to(written, asked), "{written}");
        }
    }
}
