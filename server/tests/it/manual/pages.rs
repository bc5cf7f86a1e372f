//! Checks the Markdown files without running them: their links, and the length and words of the guides.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::root;

const MAX_GUIDE_WORDS: usize = 800;
const MAX_README_WORDS: usize = 900;
/// The precise terms of the code and the reference, for which operators have other words.
const INTERNAL_TERMS: &str =
    "slot slots turn turns trial trials holder holders halt halts halted confirmed proof roster";

/// Finds Markdown files recursively, skipping hidden directories, build output and the README's export directory.
pub(crate) fn markdown_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name.starts_with('.') || ["target", "grapevine-data", "machine-files"].contains(&name.as_str()) {
            continue;
        }
        if path.is_dir() {
            files.extend(markdown_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files
}

/// Reads a Markdown file without its fenced code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// Returns the anchors that GitHub generates for a page's headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).lines().filter(|line| line.starts_with('#')) {
        let mut slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in markdown_files(&root()) {
        let without_code: String = prose(&page).split('`').step_by(2).collect();
        let links = without_code.split("](").skip(1).map(|rest| rest.split([')', ' ']).next().unwrap());
        for link in links.filter(|link| !link.contains(':')) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            let resolves = target.exists() && (anchor.is_empty() || anchors(&target).contains(anchor));
            if !resolves {
                broken.push(format!("{}: {link}", page.display()));
            }
            checked += 1;
        }
    }
    assert!(checked > 0, "found no links to check");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// Returns the pages that a newcomer reads.
fn guides() -> Vec<PathBuf> {
    ["docs/start", "docs/guides"].iter().flat_map(|dir| markdown_files(&root().join(dir))).collect()
}

/// Returns the internal terms in `text`, outside its code spans and the targets of its links.
fn internal_terms(text: &str) -> Vec<String> {
    let outside_code: String = text.to_lowercase().split('`').step_by(2).collect();
    let labels = outside_code
        .split("](")
        .enumerate()
        .map(|(index, part)| if index == 0 { part } else { part.split_once(')').unwrap().1 });
    let words = labels.flat_map(|part| part.split(|c: char| !c.is_alphabetic()));
    words.filter(|word| INTERNAL_TERMS.split(' ').any(|term| term == *word)).map(str::to_owned).collect()
}

#[test]
fn guides_and_readme_are_short() {
    let limits = guides().into_iter().map(|page| (page, MAX_GUIDE_WORDS));
    for (page, limit) in limits.chain([(root().join("README.md"), MAX_README_WORDS)]) {
        let words = fs::read_to_string(&page).unwrap().split_whitespace().count();
        assert!(words <= limit, "{} has {words} words; move its edge cases to the reference", page.display());
    }
}

#[test]
fn guides_and_help_use_the_words_of_operators() {
    assert_eq!(internal_terms("Its [Slot](a.md#turns), `trial` and roster"), ["slot", "roster"]);
    // That page is generated from the help.
    for page in guides().into_iter().chain([root().join("docs/reference/commands.md")]) {
        assert_eq!(internal_terms(&prose(&page)), [""; 0], "{}", page.display());
    }
}

#[test]
fn every_guide_with_commands_has_a_test() {
    let mut tests = ["server/tests/it/manual", "packaging/test"].map(|dir| fs::read_dir(root().join(dir)).unwrap());
    let files = tests.iter_mut().flatten().map(|entry| entry.unwrap().path());
    let files = files.chain([root().join("server/tests/it/manual.rs")]);
    let tests: String = files.filter_map(|file| fs::read_to_string(file).ok()).collect();

    for page in guides().iter().filter(|page| fs::read_to_string(page).unwrap().contains("```sh")) {
        let name = page.strip_prefix(root().join("docs")).unwrap().to_str().unwrap();
        assert!(tests.contains(name), "no test runs {name}");
    }
}

#[test]
fn definitions_and_units_are_those_of_the_example() {
    for (page, file) in [
        ("README.md", "fleet/shop.toml"),
        ("docs/start/tutorial.md", "fleet/shop.toml"),
        ("docs/guides/define-a-service.md", "shop/shop.service"),
    ] {
        let example = fs::read_to_string(root().join("packaging/example").join(file)).unwrap();
        assert!(fs::read_to_string(root().join(page)).unwrap().contains(&format!("\n{example}```")), "{page}");
    }
}

#[test]
fn index_of_scripts_lists_every_entry() {
    let index = fs::read_to_string(root().join("scripts/README.md")).unwrap();
    let listed =
        index.lines().filter_map(|row| row.split('|').nth(2)).flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let listed: BTreeSet<_> = listed.map(|name| name.trim_end_matches('/').to_owned()).collect();

    let entries =
        fs::read_dir(root().join("scripts")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let entries: BTreeSet<_> = entries.filter(|name| name != "README.md" && !name.starts_with(['.', '_'])).collect();
    assert_eq!(listed, entries);
}
