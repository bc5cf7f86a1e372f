//! Compares the selection of `.gitignore` files with that of git.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use grapevine_testbed::prerequisites::program;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use shared::wire::directory::Kind;

use crate::pack::{ScanOptions, Source};

const PUSHED: &str = "apps/web";
const NAMES: &[&str] = &[".env", "a", "ab", "a1", "web", "apps", "Icon", "Icon\r", "{a,b}", "a b", "]", "-", "!a", "é"];
const PARTS: &[&str] = &[
    "apps",
    "web",
    "apps/web",
    ".env",
    "a",
    "*",
    "**",
    "***",
    "a*",
    "?",
    "??",
    "a?b",
    "Icon\r\r",
    "{a,b}",
    "{",
    ".",
    "[a-b]",
    "[!a]",
    "a[^x]a",
    "[]-]",
    "[\\]]",
    "[z-a]",
    "a[[:digit:]]",
    "[[:no:]]",
    "[a",
    "\\!a",
    "a\\ b",
    "é",
];

fn rules() -> impl Strategy<Value = String> {
    let rule = (select(&["", "", "/", "!", "!/"][..]), vec(select(PARTS), 1..4), select(&["", "", "/", " ", "\r"][..]));
    let line = |(start, parts, end): (&str, Vec<&str>, &str)| format!("{start}{}{end}\n", parts.join("/"));
    vec(rule.prop_map(line), 0..12).prop_map(|lines| lines.concat())
}

fn git(repository: &Path, args: &[&str]) -> String {
    let mut git = Command::new(program("git"));
    git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1").env_remove("GIT_DIR");
    let output = git.args(["-c", "core.excludesFile="]).args(args).current_dir(repository).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn gitignore_files_select_what_git_does(
        files in vec(vec(select(NAMES), 1..4), 30),
        rules in proptest::array::uniform3(rules()),
    ) {
        let repository = tempfile::tempdir().unwrap();
        let root = repository.path().join(PUSHED);
        for path in files.iter().map(|names| root.join(names.join("/"))) {
            // A path that conflicts with an earlier one is skipped.
            drop(fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, "")));
        }
        let exclude_from = ["", "apps", PUSHED].map(|dir| repository.path().join(dir).join(".gitignore"));
        // A push takes the directory that it names, even if git ignores all of it.
        let kept = ["!/apps/\n", "!/web/\n", ""];
        for ((file, rules), kept) in exclude_from.iter().zip(rules).zip(kept) {
            fs::write(file, rules + kept).unwrap();
        }
        git(repository.path(), &["init", "--quiet", "--template="]);
        let listed = git(&root, &["ls-files", "--others", "--exclude-standard", "-z"]);

        let options = ScanOptions { exclude_from: exclude_from.into(), ..ScanOptions::default() };
        let listing = Source::open(&root, options).unwrap().contents().listing();
        let published = listing.entries().map(|listed| listed.entry).filter(|entry| entry.kind != Kind::Directory);
        let published: BTreeSet<_> = published.map(|entry| String::from_utf8(entry.path).unwrap()).collect();
        prop_assert_eq!(published, listed.split_terminator('\0').map(str::to_owned).collect());
    }
}
