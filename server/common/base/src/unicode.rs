//! Compares names regardless of Unicode normalisation form and case.

use std::borrow::Cow;

use unicode_normalization::{UnicodeNormalization as _, is_nfc};

/// Returns `text` in composed form. Keyboards produce that form, whereas file names from macOS are often decomposed.
pub fn nfc(text: &str) -> Cow<'_, str> {
    if text.is_ascii() || is_nfc(text) { text.into() } else { text.nfc().collect() }
}

/// Returns `text` in decomposed form.
pub fn nfd(text: &str) -> String {
    text.nfd().collect()
}

/// Returns a lower-case search key that ignores case and normalisation form, but not accents.
pub fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    // Passing through upper case unifies letters with several lower-case forms, such as ß and ss, or ς and σ.
    let folded = nfc(text).to_lowercase().to_uppercase().to_lowercase().replace('ς', "σ");
    nfc(&folded).into_owned()
}

/// Returns a key that sorts names regardless of case and accents. A query for PostgreSQL repeats this rule.
pub fn sort_key(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    fold(text).nfd().filter(|it| !('\u{300}'..='\u{36f}').contains(it)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folding_ignores_case_and_form_but_not_accents() {
        for (name, search) in [
            ("Ärger.txt", "a\u{308}RGER"),
            ("A\u{308}rger.txt", "ärger"),
            ("Straße", "STRASSE"),
            ("STRAẞE", "straße"),
            ("κόσμος", "ΚΌΣ"),
            ("Отчёт", "отЧЁТ"),
            ("\u{1112}\u{1161}\u{11ab}", "한"),
        ] {
            assert!(fold(name).contains(&fold(search)), "{search} should find {name}");
        }
        assert!(!fold("A\u{308}rger").contains(&fold("a")));
    }
}
